package watch

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// alarm wakes the subscribers that wait for a revision, which may have no event.
type alarm struct {
	rev     catalog.Revision
	reached chan struct{}
	waiters int
}

// alarms is sorted by revision. History.mu protects it.
type alarms []*alarm

func (l *alarms) search(rev catalog.Revision) (i int, found bool) {
	return slices.BinarySearchFunc(*l, rev, func(a *alarm, rev catalog.Revision) int { return cmp.Compare(a.rev, rev) })
}

// add adds a waiter to the alarm for a revision.
func (l *alarms) add(rev catalog.Revision) *alarm {
	i, found := l.search(rev)
	if !found {
		*l = slices.Insert(*l, i, &alarm{rev: rev, reached: make(chan struct{})})
	}
	a := (*l)[i]
	a.waiters++
	return a
}

// remove removes a waiter from an alarm, which may have rung.
func (l *alarms) remove(a *alarm) {
	a.waiters--
	i, found := l.search(a.rev)
	if found && (*l)[i] == a && a.waiters == 0 {
		*l = slices.Delete(*l, i, i+1)
	}
}

// ring wakes the waiters of all revisions up to current.
func (l *alarms) ring(current catalog.Revision) {
	for len(*l) > 0 && (*l)[0].rev <= current {
		close((*l)[0].reached)
		*l = (*l)[1:]
	}
}

// setAlarm returns an alarm for a revision. The caller must pass it to clearAlarm.
func (h *History) setAlarm(rev catalog.Revision) *alarm {
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.alarms.add(rev)
	h.alarms.ring(h.view.Load().current)
	return a
}

func (h *History) clearAlarm(a *alarm) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.alarms.remove(a)
}
