// Package memnet is an in-memory network for tests that need byte streams without sockets. It works
// inside a testing/synctest bubble, where a socket read would stop the fake clock, and it can
// inject a fault at a specific byte.
//
// A Network consists of hosts, which listen and dial by address. Every ordered pair of hosts has a
// link, and every fault is a property of a link:
//
//	        Dial                                   Accept
//	host A ------> [ link A->B: delay, cut, budget ] ------> host B
//	       <------ [ link B->A: delay, cut, budget ] <------
//
// A connection consists of two buffered byte queues, one per direction. As with a kernel send
// buffer, a write returns once its bytes are queued and blocks while the queue is full. This
// matters because an unbuffered pipe hides races that buffered connections expose.
//
// A cut link behaves like a network that drops every packet. Written bytes stay queued and arrive
// after the link is healed, the other side does not notice a close, and a dial hangs. In contrast,
// Reset breaks a connection immediately, with an error on both sides.
//
// All calls block only on sync.Cond and timers, so a bubble's clock can advance while a connection
// waits. Connections do not run goroutines.
package memnet
