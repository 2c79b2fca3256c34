// Package watch retains the recent history of a catalog by revision, and lets any number of
// subscribers read it at their own pace.
//
//	h := watch.New(watch.Config{TablePath: path})
//	h.Publish(rev, events)            // the FSM, once per applied batch
//	sub, err := h.Subscribe(watch.Options{From: st.Revision()})
//	b, err := sub.Next(ctx)           // every change after st
//
// # Guarantees
//
// These guarantees hold for every subscription until Next returns an error, including across
// history trims, snapshot installs and restores.
//
//   - Ordered: event revisions strictly increase, and a bookmark is greater than every revision
//     delivered before it.
//   - Unique: an event is delivered at most once. Nothing at or below From is delivered, even by a
//     node that has not reached From yet.
//   - Atomic: a batch contains all matching changes of one command and is never split.
//   - Reliable: no matching event is skipped. A subscription that cannot guarantee this fails with
//     a typed error.
//   - Resumable: a new subscription from the revision of the last event or bookmark resumes exactly
//     there, on any node of the same incarnation.
//   - Bookmarkable: a bookmark at revision R is only delivered after every matching event at or
//     below R.
//   - Filterable: a batch contains exactly the matching changes, in command order. A command
//     without matching changes produces no batch.
//
// From is always exclusive. Not every revision has an event.
//
// # Errors
//
// The following errors terminate a subscription. An error from the context passed to Next does not.
//
//   - *catalog.CompactedError: the events after the subscription's position are no longer retained.
//   - *SlowError: the same, because the reader fell behind.
//   - *catalog.RestoredError: the incarnation changed.
//   - ErrClosed: the subscription or the history was closed.
//   - The error passed to History.Interrupt.
//
// # Design
//
// The history is an immutable view of an array of records, published through an atomic pointer. A
// single publisher builds the next view, which shares the array, and wakes at most one waiting
// subscriber, which then wakes the others. The publisher's cost per batch is therefore independent
// of the number of subscribers.
//
// A subscription is just a cursor: the revision up to which everything was delivered. It has no
// goroutine and no queue. Filtering and encoding happen in the goroutine that calls Next.
//
// The history is limited by event count and by size, but always retains the newest event. The size
// is an estimate of the memory used by the changed rows, which is identical on every node, plus the
// encodings cached by Entry.Encoded.
//
// This package is unstable: its API may change in any release.
package watch
