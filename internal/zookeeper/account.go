package zookeeper

import (
	"cmp"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/admission"
)

// account is the unit of fairness. Its connections have one share of the node's memory and CPU
// time, and of the cluster's sessions and apply time.
type account struct {
	name string
	// users is the number of connections. It is protected by Server.accountsMu.
	users int
	turns turns
}

// accountName returns the account of a client: the subject of its verified certificate if it has
// one, and otherwise its host.
func accountName(subject, host string) string {
	return state.ZooKeeperActor + " " + cmp.Or(subject, admission.HostName(host))
}

// openAccount returns the account with the given name. The caller must call closeAccount.
func (s *Server) openAccount(name string) *account {
	s.accountsMu.Lock()
	defer s.accountsMu.Unlock()
	a := s.accounts[name]
	if a == nil {
		a = &account{name: name}
		s.accounts[name] = a
	}
	a.users++
	return a
}

func (s *Server) closeAccount(a *account) {
	s.accountsMu.Lock()
	defer s.accountsMu.Unlock()
	a.users--
	if a.users == 0 {
		delete(s.accounts, a.name)
	}
}
