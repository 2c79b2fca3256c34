package main

import _ "embed" // for the scheduler

//go:embed runtime.go.txt
var runtimeSource string

// patch changes a file below GOROOT/src, whose name may contain $GOOS and $GOARCH. The text old must occur exactly
// once, unless isRepeated is set. In new, "$0" stands for old. No patch adds a line, so stack traces stay accurate.
type patch struct {
	file, old, new string
	isRepeated     bool
}

// patches connects the standard library to the files in additions.
var patches = []patch{
	{file: "runtime/proc.go", old: "if procresize(procs) != nil {", new: "procs = simInit(procs); $0"},
	{file: "runtime/extern.go", old: "return buildVersion", new: `$0 + " simruntime"`},

	// One goroutine of a bubble runs at a time.
	{file: "runtime/synctest.go", old: "type synctestBubble struct {", new: "$0 sim simBubble"},
	{file: "runtime/synctest.go", old: "lockInit(&bubble.mu, lockRankSynctest)", new: "$0; simStart(bubble)"},
	{file: "runtime/proc.go", old: "func runqput(pp *p, gp *g, next bool) {", new: "$0 if simHold(gp) { return }"},
	{file: "runtime/proc.go", old: "bubble.incActive()", new: "$0; simPark(gp)"},
	{file: "runtime/proc.go", old: "func goexit0(gp *g) {", new: "$0 simRelease(gp)"},
	{file: "runtime/proc.go", old: "execute(gp, true) // Schedule it back", new: "simClaim(gp); $0"},
	{file: "runtime/coro.go", old: "gogo(&gnext.sched)", new: "simClaim(gnext); $0"},

	// Yields take the place of preemption.
	{file: "runtime/proc.go", old: "func Gosched() {", new: "$0 if simYield() { return }"},
	{file: "runtime/chan.go", old: "block bool, callerpc uintptr) bool {", new: "$0 simMaybeYield()"},
	{file: "runtime/chan.go", old: "block bool) (selected, received bool) {", new: "$0 simMaybeYield()"},
	{file: "runtime/chan.go", old: "func closechan(c *hchan) {", new: "$0 simMaybeYield()"},
	{file: "runtime/select.go", old: "nrecvs int, block bool) (int, bool) {", new: "$0 simMaybeYield()"},
	{file: "sync/mutex.go", old: "m.mu.Lock()", new: "simMaybeYield(); $0"},
	{file: "sync/mutex.go", old: "m.mu.Unlock()", new: "$0; simMaybeYield()"},
	{file: "sync/rwmutex.go", old: "func (rw *RWMutex) RLock() {", new: "$0 simMaybeYield()"},

	// The seed determines all random numbers.
	{file: "runtime/rand.go", old: "func rand() uint64 {", new: "$0 if r := simValues(); r != nil { return r.next() }"},
	{file: "runtime/select.go", old: "cheaprandn(uint32(norder + 1))", new: "simTieBreak() % uint32(norder + 1)"},
	{file: "runtime/time.go", old: "t.rand = cheaprand()", new: "t.rand = simTieBreak()"},
	{file: mapsDir + "runtime_alg.go", old: "bootstrapRand()", new: "uint64(i+1) * 0x9e3779b97f4a7c15", isRepeated: true},
	{file: "crypto/internal/sysrand/rand.go", old: "func Read(b []byte) {", new: "$0 if simRead(b) { return }"},

	// Addresses order nothing.
	{file: "runtime/chan.go", old: "dataqsiz uint ", new: "simID uintptr; $0"},
	{file: "runtime/chan.go", old: "c.dataqsiz = uint(size)", new: "$0; c.simID = simChannels.Add(1)"},
	{file: "runtime/select.go", old: "return uintptr(unsafe.Pointer(c))", new: "return c.simID"},
	hashKeysIn("map.go"),
	hashKeysIn("table.go"),
	hashKeysIn("runtime.go"),
	bypassInlineHashIn("runtime_fast32.go"),
	bypassInlineHashIn("runtime_fast64.go"),
	bypassInlineHashIn("runtime_faststr.go"),
	{file: "internal/sync/hashtriemap.go", old: "= mapType.Hasher", new: "= simHasher(mapType)"},

	// A bubble cannot observe the collector, real time, or who has used a pool first.
	{file: "runtime/mheap.go", old: "return unsafe.Pointer(getOrAddWeakHandle(p))", new: "simKeep(p); $0"},
	{file: "runtime/mgc.go", old: "if poolcleanup != nil", new: "$0 && !simEnabled"},
	{file: "sync/pool.go", old: "allPoolsMu.Lock()", new: "allPoolsMu.mu.Lock()"},
	{file: "sync/pool.go", old: "allPoolsMu.Unlock()", new: "allPoolsMu.mu.Unlock()"},
	{
		file: "runtime/sema.go", old: "func internal_sync_nanotime() int64 {",
		new: "$0 if simActive() { return getg().bubble.now }",
	},

	// Nor can it observe the machine. No process has this ID, which is above Linux's limit.
	{file: "runtime/debug.go", old: "func NumCPU() int {", new: "$0 if simEnabled { return 1 }"},
	{file: "os/exec.go", old: "func Getpid() int {", new: "$0 if simActive() { return 1<<22 + 1 };"},
	{file: "os/sys.go", old: "return hostname()", new: `if simActive() { return "localhost", nil }; $0`},
	{file: "syscall/zsyscall_$GOOS_$GOARCH.go", old: "func Statfs(", new: "func realStatfs("},

	{file: "testing/synctest/synctest.go", old: "f func(*testing.T)) {", new: "$0 simLogSeed(t)"},

	// Larger first stacks save the time to grow them, and change no history.
	{file: "runtime/stack.go", old: "scannedStacks + stackGuard", new: "$0; if simEnabled { avg = max(avg, 32<<10) }"},
}

const mapsDir = "internal/runtime/maps/"

func hashKeysIn(file string) patch {
	return patch{file: mapsDir + file, old: "typ.Hasher(", new: "simHash(typ, ", isRepeated: true}
}

// bypassInlineHashIn is hashKeysIn for a file that is specialized to one size of key, and calls its hash directly.
func bypassInlineHashIn(file string) patch {
	return patch{
		file: mapsDir + file, old: "if memHashAESImplemented && UseAeshash {", isRepeated: true,
		new: "if true { hash = simHash(typ, abi.NoEscape(unsafe.Pointer(&key)), m.seed) } else $0",
	}
}

const (
	importUnsafe = "import _ \"unsafe\"\n"
	activeSource = importUnsafe + "//go:linkname simActive runtime.simActive\nfunc simActive() bool\n"
	hashSource   = `import ("internal/abi"; "unsafe")
//go:linkname simHash runtime.simHash
func simHash(t *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr
`
)

// additions has the source of one new file for each package, without its package clause.
var additions = map[string]string{
	"runtime": runtimeSource,
	"os":      activeSource,
	"sync":    importUnsafe + "//go:linkname simMaybeYield runtime.simMaybeYield\nfunc simMaybeYield()\n",

	"crypto/internal/sysrand": importUnsafe + "//go:linkname simRead runtime.simRead\n//go:noescape\n" +
		"func simRead(b []byte) bool\n",

	"internal/runtime/maps": hashSource,

	"internal/sync": hashSource + `
func simHasher(t *abi.MapType) hashFunc {
	return func(key unsafe.Pointer, seed uintptr) uintptr { return simHash(t, key, seed) }
}
`,

	"testing/synctest": `import ("os"; "testing")
// simLogSeed shows the seed if the test fails. Reading it here also makes it part of the test cache's key.
func simLogSeed(t *testing.T) {
	if seed := os.Getenv("SIMRUNTIME_SEED"); seed != "" {
		t.Log("SIMRUNTIME_SEED=" + seed)
	}
}
`,

	"syscall": activeSource + `
// Statfs reports a half-empty volume of 128 GiB to a bubble.
func Statfs(path string, fs *Statfs_t) error {
	err := realStatfs(path, fs)
	if err == nil && simActive() {
		*fs = Statfs_t{Bsize: 4096, Blocks: 1 << 25, Bfree: 1 << 24, Bavail: 1 << 24}
	}
	return err
}
`,
}
