package platform

// GrowStack enlarges the stack of a goroutine that has just started, to what a request needs.
//
// The runtime would otherwise double the stack several times on the way down, and adjust every frame each time. For a
// goroutine that serves one small request, that is a large part of its cost.
//
//go:noinline
func GrowStack() {
	var frame [10 << 10]byte // the stack is rounded up to 16 KiB
	keep(frame[:])
}

// keep prevents the compiler from removing a variable.
//
//go:noinline
func keep([]byte) {}
