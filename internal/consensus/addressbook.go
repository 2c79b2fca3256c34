package consensus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/raftnet"
)

const addressBookFile = "addresses.json"

// addressBook stores the addresses of members. It can be updated without a leader, because an
// incorrect address is harmless: the handshake rejects a connection that reaches the wrong data
// directory.
//
// Each node advertises its address in the handshake, and other members relay that address. The
// address from the node's most recent run (see runHistory) takes precedence. If that address does
// not work, the replica alternates between it and the node's address in Config.InitialCluster.
type addressBook struct {
	path    string
	log     *slog.Logger
	initial map[string]string // by node ID

	changed chan struct{} // capacity 1
	writing sync.Mutex    // held while the file is being saved

	readErr  error                 // why the file was discarded at startup
	writeErr atomic.Pointer[error] // set while the last write has failed

	mu    sync.Mutex          // protects the fields below
	known map[string]*contact // by directory ID
	dirty bool                // whether there are unsaved changes
	// advanced is true if a contact's Stored field is unsaved. That is not urgent, and happens all the time.
	advanced bool
}

// contact is the address book entry for one directory.
type contact struct {
	raftnet.Peer
	// Connected is the latest run of the directory that this replica has seen over a direct
	// connection. Peer.Run is less reliable, because it may have been relayed by a member that
	// mistook an older copy of the directory for the original.
	Connected  raftnet.Run
	Stored     uint64 `json:",omitempty"` // see raftnet.PeerHistory
	useInitial bool   // true if the address in Peer failed, so the InitialCluster address is tried next
}

// addressBookContent is the content of addressBookFile. It needs a checksum because a corrupt run
// token would cause another node's directory to be rejected as rolled back.
type addressBookContent struct {
	Contacts []contact `json:"contacts"`
	Sum      string    `json:"crc32c"`
}

func addressBookSum(list []contact) string {
	data, _ := json.Marshal(list) // numbers and strings always encode
	return string(checksum(data))
}

func decodeAddressBook(data []byte) ([]contact, error) {
	var content addressBookContent
	if err := json.Unmarshal(data, &content); err != nil {
		return nil, err
	}
	if content.Sum != addressBookSum(content.Contacts) {
		return nil, errors.New("checksum mismatch")
	}
	return content.Contacts, nil
}

func readAddressBook(path string) ([]contact, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return decodeAddressBook(data)
}

func writeAddressBook(path string, list []contact) error {
	data, err := json.MarshalIndent(addressBookContent{Contacts: list, Sum: addressBookSum(list)}, "", "  ")
	if err != nil {
		return err
	}

	// No failpoint is needed, because a lost address book is repopulated.
	return platform.AtomicFile{Path: path, SoleWriter: true}.Replace(append(data, '\n'))
}

// openAddressBook reads the address book from the data directory. If the file is corrupt, it starts
// with an empty address book, which is repopulated as peers connect.
func openAddressBook(cfg *Config) *addressBook {
	b := &addressBook{
		path: filepath.Join(cfg.Dir, addressBookFile), log: cfg.Logger, initial: cfg.InitialCluster,
		known: map[string]*contact{}, changed: make(chan struct{}, 1),
	}
	list, err := readAddressBook(b.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("failed to read the address book; starting with an empty one", "error", err)
		b.readErr = err
	}

	for _, c := range list {
		b.known[c.Directory] = &c
	}
	return b
}

// recordPeer records a directory that has passed the rollback check.
func (b *addressBook) recordPeer(p raftnet.Peer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.learnLocked(p)
	if c := b.known[p.Directory]; c != nil && c.Connected.Number < p.Run.Number {
		*c = contact{Peer: p, Connected: p.Run, Stored: c.Stored}
		b.markChangedLocked()
	}
}

// peerHistory returns what this replica remembers about a directory.
func (b *addressBook) peerHistory(directory string) raftnet.PeerHistory {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.known[directory]; c != nil {
		return raftnet.PeerHistory{Runs: [2]raftnet.Run{c.Connected, c.Run}, Stored: c.Stored}
	}
	return raftnet.PeerHistory{}
}

// learnStored records the indexes that a member has reported.
func (b *addressBook) learnStored(indexes []storedIndex) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, stored := range indexes {
		if c := b.known[stored.Directory]; c != nil && stored.Index > c.Stored {
			c.Stored = stored.Index
			b.advanced = true
		}
	}
}

// knowsOtherLog reports whether a directory other than own has ever stored a part of the cluster's log.
func (b *addressBook) knowsOtherLog(own string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for directory, c := range b.known {
		if directory != own && c.Stored > 0 {
			return true
		}
	}
	return false
}

// includeStored makes the next save write the changes of learnStored.
func (b *addressBook) includeStored() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.dirty = b.dirty || b.advanced
	b.advanced = false
}

func (b *addressBook) markChangedLocked() {
	b.dirty = true
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// learn records directories reported by another member.
func (b *addressBook) learn(peers ...raftnet.Peer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range peers {
		b.learnLocked(p)
	}
}

func (b *addressBook) learnLocked(p raftnet.Peer) {
	if p.Directory == "" || p.Addr == "" {
		return
	}

	switch c := b.known[p.Directory]; {
	case c == nil:
		b.known[p.Directory] = &contact{Peer: p}
	case supersedes(p.Run, c.Run):
		c.Peer = p
		c.useInitial = false
	default:
		return
	}
	b.markChangedLocked()
}

// supersedes reports whether run is later than old, or is the same run and has since passed the
// rollback check.
func supersedes(run, old raftnet.Run) bool {
	if run.Number != old.Number {
		return run.Number > old.Number
	}
	return old.Token == 0 && run.Token != 0
}

// resolve returns the next address to try for a member. m may have a directory ID but no node ID.
// This happens on a replica with an empty log, which knows no members but must still reach the
// nodes that admitted it.
func (b *addressBook) resolve(m Member) (addr string, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.known[m.Directory]
	if c != nil && m.ID == "" {
		m.ID = c.Node
	}
	initial, configured := b.initial[m.ID]
	if c == nil {
		return initial, configured
	}
	if c.useInitial && configured {
		return initial, true
	}
	return c.Addr, true
}

// recordFailure records that a connection to addr failed. If the directory has another
// address, that address is tried next.
func (b *addressBook) recordFailure(directory, addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.known[directory]; c != nil {
		c.useInitial = addr == c.Addr
	}
}

// peer returns what is known about a member.
func (b *addressBook) peer(m Member) raftnet.Peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.known[m.Directory]; c != nil {
		return c.Peer
	}
	return raftnet.Peer{Node: m.ID, Directory: m.Directory, Addr: b.initial[m.ID]}
}

// contacts returns every known directory as a Member.
func (b *addressBook) contacts() []Member {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []Member
	for _, c := range b.known {
		out = append(out, Member{ID: c.Node, Directory: c.Directory})
	}
	return out
}

// maxContacts is the size limit of the address book. When it is exceeded, the entries of
// non-members are dropped.
const maxContacts = 1024

// save writes the address book if it has changed. Non-members are saved too, because a node can
// connect before this replica has received the log entry that adds the node.
func (b *addressBook) save(members []Member) error {
	b.writing.Lock()
	defer b.writing.Unlock()

	b.mu.Lock()
	if len(members) > 0 && len(b.known) > maxContacts {
		maps.DeleteFunc(b.known, func(dir string, _ *contact) bool { return !hasMember(members, dir) })
	}

	list := []contact{}
	for _, c := range b.known {
		list = append(list, *c)
	}

	changed := b.dirty
	b.dirty = false
	b.mu.Unlock()
	if !changed {
		return nil
	}

	if err := writeAddressBook(b.path, list); err != nil {
		b.mu.Lock()
		b.dirty = true
		b.mu.Unlock()
		b.writeErr.Store(&err)
		return fmt.Errorf("write address book: %w", err)
	}

	b.writeErr.Store(nil)
	return nil
}

// resolver implements raftnet.Resolver for a replica.
type resolver Replica

// Resolve implements raftnet.Resolver.
func (r *resolver) Resolve(directory string) (string, bool) {
	m, ok := find((*Replica)(r).Members(), func(m Member) bool { return m.Directory == directory })
	if !ok {
		m.Directory = directory
	}
	return r.addrs.resolve(m)
}

// ReportUnreachable implements raftnet.Resolver.
func (r *resolver) ReportUnreachable(directory, addr string) { r.addrs.recordFailure(directory, addr) }

// resolvingNetwork dials through a cache of names.
type resolvingNetwork struct {
	raftnet.Network
	names *dnscache.Cache
}

// Dial implements raftnet.Network.
func (n resolvingNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.names.Dial(ctx, addr)
}

// trackNames keeps the other members' names resolved. Followers first connect to each other in an election, which
// cannot wait for a lookup. It returns the current problem with those names.
func (r *Replica) trackNames(members []Member) error {
	var addrs []string
	for _, m := range members {
		if m.ID != r.cfg.ID {
			addrs = append(addrs, r.Address(m))
		}
	}
	r.names.Track(addrs)
	return r.names.Problem()
}
