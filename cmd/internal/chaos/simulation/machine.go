package simulation

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/consensus/raftlog"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/raftnode"
)

// machine is a data directory and an address. A replaced node gets a new machine, and the old
// machine may later restart with its old directory.
type machine struct {
	id        string // node ID
	name      string // unique host name in the network
	addr      string // the advertised address, which contains a DNS name
	movedFrom string // the address before the last change
	ip        string
	moves     int // number of address changes
	images    int // number of directory copies
	dir       string
	initial   map[string]string
	clock     *cluster.Clock
	cert      *certs.Credentials
	log       *recorder
	fsync     atomic.Int64            // additional nanoseconds per fsync (see slowDisks)
	retired   bool                    // true if the machine was replaced; its node has been or will be removed
	lost      bool                    // true if the machine will never start again
	stranger  bool                    // true if the machine never was a member, so the workloads ignore it
	tune      func(*stave.Config)     // if set, it changes the settings of each process
	current   atomic.Pointer[process] // nil while stopped
}

// process is one run of a node.
type process struct {
	machine    *machine
	dir        string
	disk       *disk
	port       *port
	applyDelay atomic.Int64 // additional nanoseconds per command
	cancel     context.CancelFunc
	started    chan struct{} // closed once server and err have the results of stave.Start
	server     *stave.Server
	err        error
}

func (p *process) hasStarted() bool {
	select {
	case <-p.started:
		return true
	default:
		return false
	}
}

// openNode returns the node if it is open, and nil otherwise.
func (p *process) openNode() *raftnode.Node {
	if p == nil || !p.hasStarted() || p.server == nil {
		return nil
	}
	return p.server.Node()
}

// exitErr returns the error that made the process fail to open or exit on its own. It returns nil
// if neither has happened.
func (p *process) exitErr() error {
	if !p.hasStarted() {
		return nil
	}
	if p.err != nil {
		return p.err
	}
	return p.server.Err()
}

// port is the network interface of one process. Once the process is marked dead, the port opens no
// more connections, even though the process's goroutines are still running.
type port struct {
	raftnode.Network
	dead atomic.Bool
}

func (p *port) Listen(addr string) (net.Listener, error) {
	if p.dead.Load() {
		return nil, syscall.ENETDOWN
	}
	return p.Network.Listen(addr)
}

func (p *port) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := p.Network.Dial(ctx, addr)
	if err == nil && p.dead.Load() {
		return nil, errors.Join(syscall.ENETDOWN, c.Close())
	}
	return c, err
}

// disk adds virtual latency to every write. Half of the latency passes before the bytes reach the
// file, and half afterward. A process that is killed during the first half loses the bytes, as in a
// power loss.
type disk struct {
	*cluster.Disk
	dead    atomic.Bool
	latency time.Duration
	fsync   *atomic.Int64 // points to machine.fsync
}

func (d *disk) Before(op raftlog.Op) error {
	if err := d.Disk.Before(op); err != nil {
		return err
	}
	d.wait(op)
	if d.dead.Load() {
		return syscall.EIO
	}
	return nil
}

func (d *disk) After(op raftlog.Op) error {
	d.wait(op)
	return d.Disk.After(op)
}

// wait sleeps for half the duration of an append or a stable store write. Other operations take no
// time, because hashicorp/raft runs them under a lock, and virtual time does not advance while a
// goroutine waits for a lock.
func (d *disk) wait(op raftlog.Op) {
	fsync := time.Duration(d.fsync.Load())
	switch op {
	case raftlog.OpAppend:
		time.Sleep((d.latency + fsync) / 2)
	case raftlog.OpSet: // a bbolt commit syncs twice
		time.Sleep((d.latency + 2*fsync) / 2)
	default:
	}
}

// recorder collects the log output of a machine's processes.
type recorder struct {
	mu   sync.Mutex
	text []byte
}

func (r *recorder) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.text) < 4<<20 {
		r.text = append(r.text, p...)
	}
	return len(p), nil
}

// newMachine returns a machine with an empty directory.
func (w *world) newMachine(id string, initial map[string]string) *machine {
	return w.addMachine(&machine{id: id, initial: maps.Clone(initial)})
}

// addMachine gives a machine a name, a directory and a certificate, and connects it to the network.
func (w *world) addMachine(m *machine) *machine {
	w.mu.Lock()
	defer w.mu.Unlock()

	name := m.id
	for n := 2; w.findMachine(name) != nil; n++ {
		name = fmt.Sprintf("%s-%d", m.id, n)
	}
	m.name = name
	m.addr = name + ":7001"
	m.dir = filepath.Join(w.cfg.Dir, name)
	m.clock = cluster.NewClock()
	m.log = &recorder{}

	cert, err := w.clients.issueNodeCert(m)
	if err != nil {
		w.calls.Violation("issue a certificate for %s: %v", name, err)
	}
	m.cert = cert

	for _, o := range w.machines {
		w.net.Delay(m.name, o.name, w.latency)
		w.net.Delay(o.name, m.name, w.latency)
	}

	w.net.Delay(m.name, cluster.ClientHost, w.latency)
	w.net.Delay(cluster.ClientHost, m.name, w.latency)
	w.assignIP(m)
	cluster.DropToDeadAddress(w.net, m.name)
	w.machines = append(w.machines, m)
	return m
}

func (w *world) findMachine(name string) *machine {
	for _, m := range w.machines {
		if m.name == name {
			return m
		}
	}
	return nil
}

// start starts a stopped machine without waiting for its node to open.
func (w *world) start(m *machine) {
	if m.process() != nil {
		return
	}

	// The configuration always lists the same nodes, at their current addresses.
	initial := maps.Clone(m.initial)
	for id, addr := range w.addresses() {
		if _, ok := initial[id]; ok {
			initial[id] = addr
		}
	}

	if _, ok := initial[m.id]; ok {
		initial[m.id] = m.addr
	}

	ctx, cancel := context.WithCancel(context.Background())
	p := &process{
		machine: m, dir: m.dir, cancel: cancel, started: make(chan struct{}), port: &port{Network: w.net.Host(m.name)},
		disk: &disk{Disk: cluster.NewDisk(), latency: w.writeLatency, fsync: &m.fsync},
	}
	hooks := seams.Set{Network: p.port, LookupHost: w.dns.LookupHost, Faults: p.disk, Clock: m.clock}
	if !m.stranger {
		hooks.Observer = applyObserver{world: w, process: p}
	}
	ctx = seams.With(ctx, hooks)
	cfg := stave.Config{
		ID:                m.id,
		Dir:               m.dir,
		Peers:             initial,
		RaftAddr:          m.ip + ":7001",
		AdvertiseRaft:     m.addr,
		MovedFrom:         m.movedFrom,
		APIAddr:           m.ip + apiPort,
		AdvertiseAPI:      m.apiHost() + apiPort,
		HTTPAddr:          m.ip + httpPort,
		AdvertiseHTTP:     m.apiHost() + httpPort,
		ZooKeeper:         stave.ZooKeeperConfig{Addr: m.ip + zooKeeperPort},
		TLS:               m.cert,
		InitialOperators:  []string{adminPrincipal},
		SnapshotThreshold: w.threshold,
		SnapshotInterval:  w.snapshotInterval,
		Logger:            slog.New(slog.NewTextHandler(m.log, &slog.HandlerOptions{Level: w.cfg.LogLevel})),
	}

	if m.stranger {
		cfg.ZooKeeper = stave.ZooKeeperConfig{} // the protocol has no cluster ID that its clients could check
	}
	if m.tune != nil {
		m.tune(&cfg)
	}

	m.current.Store(p)
	w.record("start", "start %s", m.name)
	w.background.Go(func() {
		defer close(p.started)
		p.server, p.err = stave.Start(ctx, cfg)
		if p.err != nil && !p.port.dead.Load() {
			w.record("refused", "%s failed to open: %v", m.name, p.err)
		}
	})
}

// process returns the machine's current process, or nil if it is stopped.
func (m *machine) process() *process { return m.current.Load() }

// kill waits until all goroutines are blocked, and then kills a machine's process. The next process
// starts from a copy of the directory taken at that moment. This method must not be called
// concurrently.
func (w *world) kill(m *machine) error {
	p := m.process()
	if p == nil {
		return nil
	}

	synctest.Wait()
	was := m.dir
	m.images++
	m.dir = filepath.Join(w.cfg.Dir, fmt.Sprintf("%s.%d", m.name, m.images))
	if err := copyDir(m.dir, was); err != nil {
		return fmt.Errorf("copy directory of %s: %w", m.name, err)
	}

	p.port.dead.Store(true)
	p.disk.dead.Store(true)
	w.net.Crash(m.name)
	m.current.Store(nil)
	w.record("kill", "kill %s", m.name)
	w.background.Go(func() {
		_ = p.disk.Set(cluster.DiskHealthy) // the mode is valid
		p.close()
		_ = os.RemoveAll(was) // any leftovers are removed when the test ends
	})
	return nil
}

// close stops the process and waits for it to finish.
func (p *process) close() {
	p.cancel()
	<-p.started
	if p.server != nil {
		_ = p.server.Close() // a disk fault may cause an error
	}
}

// stop shuts a machine's process down gracefully.
func (w *world) stop(m *machine) {
	p := m.process()
	if p == nil {
		return
	}
	w.record("stop", "stop %s", m.name)
	_ = p.disk.Set(cluster.DiskHealthy) // the mode is valid
	p.close()
	m.current.Store(nil)
}

// stopRetired stops all machines that are not members.
func (w *world) stopRetired() {
	for _, m := range w.all() {
		if w.isRetired(m) {
			w.stop(m)
		}
	}
}

// copyDir copies a directory. It keeps sparse files sparse, because the log store preallocates its
// files.
func copyDir(to, from string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o755)
		}
		return copyFile(filepath.Join(to, rel), path)
	})
}

func copyFile(to, from string) (err error) {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = src.Close() }()

	info, err := src.Stat()
	if err != nil {
		return err
	}

	dst, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, info.Mode().Perm())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()

	for at := int64(0); ; {
		data, err := unix.Seek(int(src.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) {
			return dst.Truncate(info.Size())
		}
		if err != nil {
			return err
		}

		hole, err := unix.Seek(int(src.Fd()), data, unix.SEEK_HOLE)
		if err != nil {
			return err
		}
		if _, err := io.Copy(io.NewOffsetWriter(dst, data), io.NewSectionReader(src, data, hole-data)); err != nil {
			return err
		}
		at = hole
	}
}
