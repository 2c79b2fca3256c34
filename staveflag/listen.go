package staveflag

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/stavedb/stave"
)

// inheritListeners sets the listener in cfg for each address of the form fd://N, where N is the file
// descriptor of an inherited socket.
func inheritListeners(cfg *stave.Config) error {
	var files []*os.File
	// Close the original descriptors last. Otherwise, a duplicated descriptor could reuse a number
	// that a later flag specifies.
	defer func() {
		for _, f := range files {
			_ = f.Close() // the listener has its own descriptor
		}
	}()

	seen := map[int]bool{}
	for _, p := range []struct {
		flag, addr string
		listener   *net.Listener
	}{
		{flag: "--api-addr", addr: cfg.APIAddr, listener: &cfg.APIListener},
		{flag: "--http-addr", addr: cfg.HTTPAddr, listener: &cfg.HTTPListener},
		{flag: "--raft-addr", addr: cfg.RaftAddr, listener: &cfg.RaftListener},
		{flag: "--zookeeper-addr", addr: cfg.ZooKeeper.Addr, listener: &cfg.ZooKeeper.Listener},
		{flag: "--zookeeper-tls-addr", addr: cfg.ZooKeeper.TLSAddr, listener: &cfg.ZooKeeper.TLSListener},
	} {
		number, ok := strings.CutPrefix(p.addr, "fd://")
		if !ok {
			continue
		}

		fd, err := strconv.Atoi(number)
		if err != nil || !isSocket(fd) || seen[fd] { // an unrelated descriptor must not be closed
			return fmt.Errorf("%s %s: must be the descriptor of an inherited socket that no other flag uses", p.flag, p.addr)
		}

		f := os.NewFile(uintptr(fd), p.addr)
		files = append(files, f)
		seen[fd] = true
		l, err := net.FileListener(f)
		if _, tcp := l.(*net.TCPListener); err != nil || !tcp {
			return fmt.Errorf("%s %s: not a listening TCP socket", p.flag, p.addr)
		}
		*p.listener = l
	}
	return nil
}
