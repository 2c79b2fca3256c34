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
//   - Ordered: event revisions strictly increase.
//   - Unique: an event is delivered at most once. Nothing at or below From is delivered, even by a
//     node that has not reached From yet.
//   - Atomic: a batch contains all matching changes of one command and is never split.
//   - Reliable: no matching event is skipped. A subscription that cannot guarantee this fails with
//     a typed error.
//   - Resumable: a new subscription from the last event, or from Subscription.Last, resumes exactly
//     there, on any node of the same incarnation.
//   - Filterable: a batch contains exactly the matching changes, in command order. A command
//     without matching changes produces no batch.
//
// From is always exclusive. Not every revision has an event.
//
// # Errors
//
// The following errors terminate a subscription. An error from the context passed to Next does not.
//
//   - *catalog.CompactedError: an event after the subscription's position is not retained, and may
//     have matched.
//   - *SlowError: a matching event is no longer retained, because the reader fell behind.
//   - *catalog.RestoredError: the incarnation changed.
//   - ErrClosed: the subscription or the history was closed.
//   - The error passed to History.Interrupt.
//
// # Design
//
// The history is an immutable view of an array of records, published through an atomic pointer. A
// single publisher builds the next view, which shares the array. A subscription is just a cursor: the
// revision up to which everything was delivered. It has no goroutine and no queue. Filtering and
// encoding happen in the goroutine that calls Next.
//
// One rule decides what matches: every event has topics, and every filter is a list of topic prefixes
// (topic.go). It keeps a subscription from paying for other events:
//
//   - Subscriptions with equal filters form a group, and a radix tree leads from a topic to its groups
//     (index.go). The publisher notes in each matching group where its events are, and wakes one of its
//     subscribers, which wakes the others. Any other subscription follows the history without running.
//   - A subscription that resumes or lags has to search. It rules out a segment of 256 records with one
//     binary search in their sorted topics (view.go), and looks at single records only in the segments
//     that have a match or are incomplete.
//   - Trimming an event fails only the subscriptions that match it. A summary of the trimmed topics
//     (summary.go) lets a new subscription start before events that it does not match. The summary has a
//     fixed size, so it may confuse names with a common beginning. A snapshot has the summary of all events
//     before its tail, so a restart or a snapshot install is no different from a trim.
//
// The history is limited by event count and by size, but always retains the newest event. The size
// is an estimate of the memory used by the changed rows, which is identical on every node, plus the
// encodings cached by Entry.Encoded.
//
// This package is unstable: its API may change in any release.
package watch
