package consensus

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

const bookFile = "addresses.json"

// addressBook has the addresses of members. A wrong address only costs an attempt, because
// a connection to another directory than the wanted one is refused. So the book can be
// filled without a leader.
//
// A directory gives its address in a handshake, and other members pass it on; the address
// of the latest run counts. If it does not lead to the directory, the replica tries it in
// turn with the address that the start-up configuration has for the node id.
type addressBook struct {
	path    string
	log     *slog.Logger
	initial map[string]string // by node id

	changed chan struct{} // cap 1
	writing sync.Mutex    // held by save

	mu    sync.Mutex          // guards what follows
	known map[string]*contact // by directory id
	dirty bool                // not written yet
}

// contact is one directory, as it introduced itself.
type contact struct {
	raftnet.Peer
	// Connected is the last run that this replica was connected to. Peer.Run may come from a
	// member that has mistaken an older copy for the directory.
	Connected  raftnet.Run
	useInitial bool // the address in Peer did not lead to the directory
}

// bookContent is the content of bookFile. It needs a checksum, because a damaged run would get
// another node's directory rejected.
type bookContent struct {
	Contacts []contact `json:"contacts"`
	Sum      string    `json:"crc32c"`
}

func bookSum(list []contact) string {
	data, _ := json.Marshal(list) //nolint:errcheck // numbers and strings always encode
	return string(checksum(data))
}

func decodeBook(data []byte) ([]contact, error) {
	var content bookContent
	if err := json.Unmarshal(data, &content); err != nil {
		return nil, err
	}
	if content.Sum != bookSum(content.Contacts) {
		return nil, errors.New("checksum mismatch")
	}
	return content.Contacts, nil
}

// openBook reads the book of a directory. A damaged book is replaced by an empty one, which
// fills again.
func openBook(cfg *Config) *addressBook {
	b := &addressBook{path: filepath.Join(cfg.Dir, bookFile), log: cfg.Logger, initial: cfg.InitialCluster, known: map[string]*contact{}, changed: make(chan struct{}, 1)}
	data, err := os.ReadFile(b.path)
	var list []contact
	if err == nil {
		list, err = decodeBook(data)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("address book not read, beginning a new one", "error", err)
	}
	for _, c := range list {
		b.known[c.Directory] = &c
	}
	return b
}

// recordPeer records a directory that has passed the check of its runs.
func (b *addressBook) recordPeer(p raftnet.Peer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.learnLocked(p)
	if c := b.known[p.Directory]; c != nil && c.Connected.Number < p.Run.Number {
		*c = contact{Peer: p, Connected: p.Run}
		b.markChangedLocked()
	}
}

// runs returns the runs that a directory must have.
func (b *addressBook) runs(directory string) raftnet.KnownRuns {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.known[directory]; c != nil {
		return raftnet.KnownRuns{c.Connected, c.Run}
	}
	return raftnet.KnownRuns{}
}

func (b *addressBook) markChangedLocked() {
	b.dirty = true
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// learn records directories that another member has reported.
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
	case c.Run.Number < p.Run.Number, c.Run.Number == p.Run.Number && c.Run.Token == 0 && p.Run.Token != 0:
		c.Peer, c.useInitial = p, false
	default:
		return
	}
	b.markChangedLocked()
}

// resolve returns the address to try next for a member. The member may have a directory but
// no id: a replica whose log is still empty knows no members, and must reach the nodes that
// let it join.
func (b *addressBook) resolve(m Member) (addr string, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.known[m.Directory]
	if c != nil && m.ID == "" {
		m.ID = c.Node
	}
	initial, configured := b.initial[m.ID]
	if c != nil && !(c.useInitial && configured) {
		return c.Addr, true
	}
	return initial, configured
}

// unreachable makes the other address the next to try, if there are two.
func (b *addressBook) unreachable(directory, addr string) {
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

// contacts returns every directory that is known, as members.
func (b *addressBook) contacts() []Member {
	b.mu.Lock()
	defer b.mu.Unlock()
	var out []Member
	for _, c := range b.known {
		out = append(out, Member{ID: c.Node, Directory: c.Directory})
	}
	return out
}

// maxContacts is the number of directories above which the book drops those of non-members.
const maxContacts = 1024

// save writes the book if it changed. It includes non-members, because a directory can connect
// before this replica has the entry that adds it.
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
	data, err := json.MarshalIndent(bookContent{list, bookSum(list)}, "", "  ")
	if err == nil {
		err = writeDurable(b.path, append(data, '\n'), "") // no failpoint: a lost book fills again
	}
	if err != nil {
		b.mu.Lock()
		b.dirty = true
		b.mu.Unlock()
		return fmt.Errorf("write address book: %w", err)
	}
	return nil
}
