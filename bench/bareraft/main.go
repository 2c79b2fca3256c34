// Command bareraft is one member of a hashicorp/raft group with the default configuration, the
// library's TCP transport, raft-wal and an empty state machine. It shows what a write costs before
// Stave adds anything.
//
// A request is a length byte followed by a command. The response is one byte, which is sent once
// the command has been applied. After an error, the connection is closed.
package main

import (
	"bufio"
	"errors"
	"flag"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

func main() {
	clientAddr := flag.String("client-addr", "", "address for clients")
	raftAddr := flag.String("raft-addr", "", "address for other members; the arguments list all members")
	httpAddr := flag.String("http-addr", "", "address that serves the leader's Raft address")
	flag.Parse()
	r, err := start(*raftAddr, flag.Args())
	if err != nil {
		log.Fatal(err)
	}

	l, err := net.Listen("tcp", *clientAddr)
	if err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		leader, _ := r.LeaderWithID()
		_, _ = io.WriteString(w, string(leader))
	})

	go func() { log.Fatal(http.ListenAndServe(*httpAddr, nil)) }()
	for {
		c, err := l.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go func() {
			err := serve(r, c)
			log.Print(errors.Join(err, c.Close()))
		}()
	}
}

// start starts a member of a new group, with its log in the working directory.
func start(addr string, members []string) (*raft.Raft, error) {
	store, err := wal.Open(".")
	if err != nil {
		return nil, err
	}

	cache, err := raft.NewLogCache(512, store)
	if err != nil {
		return nil, err
	}

	transport, err := raft.NewTCPTransport(addr, nil, 3, 10*time.Second, os.Stderr)
	if err != nil {
		return nil, err
	}

	cfg := raft.DefaultConfig()
	snapshots := raft.NewInmemSnapshotStore()
	cfg.LocalID = raft.ServerID(addr)
	cfg.LogLevel = "warn"
	var group raft.Configuration
	for _, m := range members {
		group.Servers = append(group.Servers, raft.Server{ID: raft.ServerID(m), Address: raft.ServerAddress(m)})
	}

	if err := raft.BootstrapCluster(cfg, cache, store, snapshots, transport, group); err != nil {
		return nil, err
	}
	return raft.NewRaft(cfg, empty{}, cache, store, snapshots, transport)
}

func serve(r *raft.Raft, c net.Conn) error {
	for in := bufio.NewReader(c); ; {
		size, err := in.ReadByte()
		if err != nil {
			return err
		}

		command := make([]byte, size)
		if _, err := io.ReadFull(in, command); err != nil {
			return err
		}
		if err := r.Apply(command, 0).Error(); err != nil {
			return err
		}
		if _, err := c.Write([]byte{0}); err != nil {
			return err
		}
	}
}

// empty is a state machine without state, and its snapshot.
type empty struct{}

func (empty) Apply(*raft.Log) any                  { return nil }
func (empty) Snapshot() (raft.FSMSnapshot, error)  { return empty{}, nil }
func (empty) Restore(io.ReadCloser) error          { return nil }
func (empty) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (empty) Release()                             {}
