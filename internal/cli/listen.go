package cli

import (
	"cmp"
	"errors"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// tcpListener is a listener whose Accept can be interrupted.
type tcpListener interface {
	net.Listener
	SetDeadline(time.Time) error
}

// listeners are the open ports of a node.
type listeners struct{ api, http, raft tcpListener }

// close may be called after the servers have closed their listeners.
func (ls *listeners) close() {
	for _, l := range []tcpListener{ls.api, ls.http, ls.raft} {
		if l != nil {
			_ = l.Close() //nolint:errcheck // may be closed already
		}
	}
}

// port refers to the settings of one port in a nodeConfig.
type port struct {
	flag             string
	addr, advertised *string
	listener         *tcpListener
}

func (c *nodeConfig) ports() []port {
	return []port{
		{"--api-addr", &c.apiListen, &c.raft.APIAddr, &c.listeners.api},
		{"--http-addr", &c.httpListen, &c.raft.HTTPAddr, &c.listeners.http},
		{"--raft-addr", &c.raft.RaftAddr, &c.raft.AdvertiseRaft, &c.listeners.raft},
	}
}

// inherit adopts the sockets that are specified as fd://N, and substitutes their addresses.
func (c *nodeConfig) inherit() error {
	var files []*os.File
	defer func() { // not earlier: a duplicate could take the number of a later flag
		for _, f := range files {
			_ = f.Close() //nolint:errcheck // the listener has its own descriptor
		}
	}()
	seen := map[int]bool{}
	for _, p := range c.ports() {
		number, ok := strings.CutPrefix(*p.addr, "fd://")
		if !ok {
			continue
		}
		fd, err := strconv.Atoi(number)
		if err == nil { // an unrelated descriptor, such as the Go runtime's, must not be closed
			_, err = syscall.Getsockname(fd)
		}
		if err != nil || seen[fd] {
			return usagef("%s %s: want the descriptor of an inherited socket that no other flag uses", p.flag, *p.addr)
		}
		f := os.NewFile(uintptr(fd), *p.addr)
		files, seen[fd] = append(files, f), true
		l, err := net.FileListener(f)
		tcp, ok := l.(*net.TCPListener)
		if err != nil || !ok {
			return usagef("%s %s: not a listening TCP socket", p.flag, *p.addr)
		}
		*p.listener, *p.addr = tcp, tcp.Addr().String()
	}
	c.raft.RaftListener = c.listeners.raft
	return nil
}

// listen opens the listeners that are not open yet, and replaces port 0 in the advertised
// addresses. Errors mention flag, or the port's own flag if flag is empty. The caller must close
// c.listeners, even after an error.
func (c *nodeConfig) listen(flag string) error {
	for _, p := range c.ports() {
		if *p.listener == nil {
			l, err := net.Listen("tcp", *p.addr)
			if err != nil {
				return listenError(*p.addr, cmp.Or(flag, p.flag), err)
			}
			*p.listener = ownListener{l.(*net.TCPListener)}
		}
		*p.advertised = raftnet.FillPort(cmp.Or(*p.advertised, *p.addr), (*p.listener).Addr().String())
	}
	c.raft.RaftListener = c.listeners.raft
	return nil
}

func listenError(addr, flag string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return local("port %s is in use by another program: stop it, or choose another with %s", addr, flag)
	}
	return local("listen on %s (%s): %w", addr, flag, err)
}

// ownListener is a listener that this process opened.
type ownListener struct{ *net.TCPListener }

// Close also shuts the socket down. A child process has a copy of every descriptor between fork
// and exec, which would otherwise keep the port in use after Close has returned.
func (l ownListener) Close() error {
	f, dupErr := l.File()
	err := l.TCPListener.Close()
	if dupErr != nil {
		return err
	}
	_ = syscall.Shutdown(int(f.Fd()), syscall.SHUT_RDWR) //nolint:errcheck // only Linux supports it for listeners
	return errors.Join(err, f.Close())
}

// rejectConnections closes incoming connections until stop is called, so that clients of a node
// that is still starting try another node immediately.
func rejectConnections(l tcpListener) (stop func()) {
	var rejecting sync.WaitGroup
	rejecting.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			_ = c.Close() //nolint:errcheck // nothing was written
		}
	})
	return func() {
		_ = l.SetDeadline(time.Now()) //nolint:errcheck // fails only if l is closed
		rejecting.Wait()
		_ = l.SetDeadline(time.Time{}) //nolint:errcheck // as above
	}
}
