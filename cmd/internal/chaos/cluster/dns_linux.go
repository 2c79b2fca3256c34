package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// parentMountsEnv is the variable in which Unshare passes the identity of the parent's mount namespace.
const parentMountsEnv = "STAVE_CHAOS_PARENT_MOUNTS"

func mountNamespace() (string, error) { return os.Readlink("/proc/self/ns/mnt") }

// mountResolverFiles directs the lookups of this process's descendants to port 53 of their own
// network namespace. It covers the machine's files with bind mounts, which no other process sees.
func mountResolverFiles() error {
	own, err := mountNamespace()
	if err != nil {
		return err
	}
	if parent := os.Getenv(parentMountsEnv); parent == "" || parent == own {
		return errors.New("this process does not have its own mount namespace; start it with Unshare")
	}
	return errors.Join(
		// The timeout exceeds slowLookup, so that a slow lookup succeeds.
		cover("/etc/resolv.conf", "nameserver 127.0.0.1\noptions timeout:10 attempts:1\n"),
		// Other sources, such as systemd-resolved, would query a daemon outside of the namespaces.
		cover("/etc/nsswitch.conf", "hosts: files dns\n"))
}

// cover mounts a file with the given content over path. If path does not exist, it does nothing,
// because resolvers then default to DNS on the local host.
func cover(path, content string) error {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	f, err := os.CreateTemp("", "stave-chaos-")
	if err != nil {
		return err
	}

	mountErr := writeAndMount(f, path, content)
	removeErr := os.Remove(f.Name()) // the mount keeps the content
	if err := errors.Join(mountErr, removeErr); err != nil {
		return fmt.Errorf("mount a private %s: %w", path, err)
	}
	return nil
}

// writeAndMount fills and closes f, and mounts it over path.
func writeAndMount(f *os.File, path, content string) error {
	if _, err := f.WriteString(content); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := f.Close(); err != nil {
		return err
	}
	return unix.Mount(f.Name(), path, "", unix.MS_BIND, "")
}

// serveDNS responds to queries until the returned function is called, which also closes conn.
func serveDNS(conn net.PacketConn, d *DNS) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	tasks.Go(func() {
		for {
			packet := make([]byte, 1500)
			n, from, err := conn.ReadFrom(packet)
			if err != nil {
				return
			}
			tasks.Go(func() {
				if response, err := d.respond(ctx, packet[:n]); err == nil {
					_, _ = conn.WriteTo(response, from) // the node may have been killed
				}
			})
		}
	})

	return func() error {
		defer tasks.Wait()
		cancel()
		return conn.Close()
	}
}

func (d *DNS) isFailing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mode == DNSFailing
}

// respond returns the response to a query. The zone has only A records.
func (d *DNS) respond(ctx context.Context, query []byte) ([]byte, error) {
	var p dnsmessage.Parser
	header, err := p.Start(query)
	if err != nil {
		return nil, err
	}

	q, err := p.Question()
	if err != nil {
		return nil, err
	}

	m := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: header.ID, Response: true, Authoritative: true, RecursionAvailable: true},
		Questions: []dnsmessage.Question{q},
	}
	if q.Type != dnsmessage.TypeA {
		if d.isFailing() { // otherwise, a resolver may report that the name does not exist
			m.RCode = dnsmessage.RCodeServerFailure
		}
		return m.Pack()
	}

	addrs, err := d.LookupHost(ctx, strings.TrimSuffix(q.Name.String(), "."))
	if e, ok := errors.AsType[*net.DNSError](err); ok && e.IsNotFound {
		m.RCode = dnsmessage.RCodeNameError
	} else if err != nil {
		m.RCode = dnsmessage.RCodeServerFailure
	}

	for _, ip := range addrs {
		m.Answers = append(m.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
			Body:   &dnsmessage.AResource{A: netip.MustParseAddr(ip).As4()},
		})
	}
	return m.Pack()
}
