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

	"github.com/stavedb/stave/internal/raftnet"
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

	writing sync.Mutex // held by save

	mu    sync.Mutex          // guards what follows
	known map[string]*contact // by directory id
	dirty bool                // not written yet
}

// contact is one directory, as it introduced itself.
type contact struct {
	raftnet.Peer
	useInitial bool // the address in Peer did not lead to the directory
}

// openBook reads the book of a directory. A damaged book is replaced by an empty one, which
// fills again.
func openBook(cfg *Config) *addressBook {
	b := &addressBook{path: filepath.Join(cfg.Dir, bookFile), log: cfg.Logger, initial: cfg.InitialCluster, known: map[string]*contact{}}
	data, err := os.ReadFile(b.path)
	var list []raftnet.Peer
	if err == nil {
		err = json.Unmarshal(data, &list)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.log.Warn("address book not read, beginning a new one", "error", err)
	}
	for _, p := range list {
		b.known[p.Directory] = &contact{Peer: p}
	}
	return b
}

// recordPeer records the introduction of a directory. It refuses a directory that is known with a
// later run, or with another run of the same count: such a directory was set back to an
// older copy, and lacks entries that it has acknowledged since.
func (b *addressBook) recordPeer(p raftnet.Peer) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.known[p.Directory]
	if c != nil && c.Opens != p.Opens && c.Opens>>32 >= p.Opens>>32 {
		return &raftnet.RefusedError{Code: raftnet.RefusedOldCopy, Node: p.Node, Reason: fmt.Sprintf(
			"directory %s of node %s was set back to an older copy: it was opened %d times, and is known here from a later time", p.Directory, p.Node, p.Opens>>32)}
	}
	b.learnLocked(p)
	return nil
}

// learn records directories that another member has reported.
func (b *addressBook) learn(peers ...raftnet.Peer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range peers {
		if c := b.known[p.Directory]; c == nil || c.Opens>>32 < p.Opens>>32 {
			b.learnLocked(p)
		}
	}
}

func (b *addressBook) learnLocked(p raftnet.Peer) {
	if p.Directory == "" || p.Addr == "" {
		return
	}
	if c := b.known[p.Directory]; c == nil || c.Peer != p {
		b.known[p.Directory] = &contact{Peer: p}
		b.dirty = true
	}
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

// save writes the book if it changed. Directories that are no members are written only
// while no member is known.
func (b *addressBook) save(members []Member) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	b.mu.Lock()
	if len(members) > 0 && len(b.known) > maxContacts {
		maps.DeleteFunc(b.known, func(dir string, _ *contact) bool { return !hasMember(members, dir) })
	}
	list := []raftnet.Peer{}
	for dir, c := range b.known {
		if len(members) == 0 || hasMember(members, dir) {
			list = append(list, c.Peer)
		}
	}
	changed := b.dirty
	b.dirty = false
	b.mu.Unlock()
	if !changed {
		return nil
	}
	data, err := json.MarshalIndent(list, "", "  ")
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
