package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// TestMain runs the stave CLI instead of the tests if programEnv is set.
func TestMain(m *testing.M) {
	if _, program := os.LookupEnv(programEnv); program {
		os.Exit(Main())
	}
	if err := flag.Set("test.parallel", "32"); err != nil { // the tests mostly wait
		panic(err)
	}
	testkit.SpeedUp()
	os.Exit(m.Run())
}

// programEnv is the environment variable that makes this test binary run as "stave".
const programEnv = "STAVE_TEST_PROGRAM"

// nodeProcess returns a command that runs this test binary as a node.
func nodeProcess(_ string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return exec.Command(self, args...)
}

// syncBuffer is a buffer that a running command writes and a test reads.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// runner runs command lines against one cluster.
type runner struct {
	endpoints []string
	in        string
	env       map[string]string
	// defaultTimeouts keeps the CLI's timeouts instead of testkit.Patience. Set it if a command must time out.
	defaultTimeouts bool
	// dial, if set, connects to a cluster in virtual time.
	dial func(ctx context.Context, addr string) (net.Conn, error)
}

// output is the result of one command line.
type output struct {
	code      int
	out, errs string
}

func (r runner) run(ctx context.Context, args ...string) output {
	var out, errs syncBuffer
	code := r.start(ctx, &out, &errs, args...)
	return output{code, out.String(), errs.String()}
}

func (r runner) start(ctx context.Context, out, errs io.Writer, args ...string) int {
	isRestore := slices.Contains(args, "restore") || slices.Contains(args, "recover")
	if isRestore && !slices.Contains(args, "--save-to") { // the working directory is the source directory
		args = append(slices.Clip(args), "--without-save")
	}
	return run(ctx, r.invocation(out, errs), args)
}

func (r runner) invocation(out, errs io.Writer) *command.Invocation {
	inv := &command.Invocation{
		Stdin:  strings.NewReader(r.in),
		Stdout: out,
		Stderr: errs,
		Dial:   r.dial,
		LookupEnv: func(k string) (string, bool) {
			if k == "STAVE_ENDPOINTS" && len(r.endpoints) > 0 {
				return strings.Join(r.endpoints, ","), true
			}
			v, ok := r.env[k]
			if k == "STAVE_ENDPOINTS" && !ok {
				return "127.0.0.1:1", true // avoid the default endpoint, where the developer may run a cluster
			}
			return v, ok || k == "GOGC" // keep the server from changing the GC settings of the test process
		},
	}
	for name, value := range r.env {
		inv.Environ = append(inv.Environ, name+"="+value)
	}
	if !r.defaultTimeouts {
		inv.MinTimeout = testkit.Patience
	}
	return inv
}

// process returns a command that runs a command line in a separate process.
func (r runner) process(args ...string) *exec.Cmd {
	cmd := nodeProcess("", append([]string{"--timeout=" + testkit.Patience.String()}, args...)...)
	cmd.Env = append(os.Environ(), programEnv+"=1", "STAVE_ENDPOINTS="+strings.Join(r.endpoints, ","))
	return cmd
}

// must runs a command that is expected to succeed, and returns its output.
func (r runner) must(t testing.TB, args ...string) string {
	t.Helper()
	o := r.run(t.Context(), args...)
	if o.code != command.ExitOK {
		t.Fatalf("stave %s: exit code %d: %s", strings.Join(args, " "), o.code, o.errs)
	}
	return o.out
}

// fails runs a command that is expected to fail. The command must exit with the given
// code and print an error that contains all of the given strings.
func (r runner) fails(t testing.TB, code int, texts []string, args ...string) {
	t.Helper()
	o := r.run(t.Context(), args...)
	if o.code != code {
		t.Errorf("stave %s: exit code %d, want %d: %s", strings.Join(args, " "), o.code, code, o.errs)
	}

	for _, s := range texts {
		if !strings.Contains(o.errs, s) {
			t.Errorf("stave %s: error %q does not contain %q", strings.Join(args, " "), o.errs, s)
		}
	}

	if strings.Contains(o.errs, "goroutine ") {
		t.Errorf("stave %s: the error contains a stack trace: %s", strings.Join(args, " "), o.errs)
	}
}

// failsInTime is like fails, for a command with a short time limit. It repeats the command,
// because on a busy machine the limit can expire before the command has learned the cause.
func (r runner) failsInTime(t testing.TB, code int, texts []string, args ...string) {
	t.Helper()
	testkit.AwaitState(
		t,
		fmt.Sprintf("stave %s to exit with %d and %q", strings.Join(args, " "), code, texts),
		func() (bool, string) {
			o := r.run(t.Context(), args...)
			ok := o.code == code
			timedOut := o.code == command.ExitUnavailable || o.code == command.ExitOutcomeUnknown
			unexpected := !ok && !timedOut
			if unexpected || strings.Contains(o.errs, "goroutine ") {
				t.Fatalf("stave %s exited with %d, want %d: %s", strings.Join(args, " "), o.code, code, o.errs)
			}
			for _, s := range texts {
				ok = ok && strings.Contains(o.errs, s)
			}
			return ok, fmt.Sprintf("exit code %d: %s", o.code, o.errs)
		},
	)
}

// newDev starts a cluster in this process and returns a runner for it. The cluster's addresses are
// reserved, so that another test's cluster can never take over a stopped node's endpoint.
func newDev(t testing.TB, nodes int) (runner, *node.DevCluster) {
	t.Helper()
	f := node.DevConfig{Nodes: nodes, Addrs: testkit.Addrs(t, 3*nodes), Dir: t.TempDir(), DisableLeaderBalancing: true}
	d, err := node.OpenDev(t.Context(), f, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})

	if err := d.AwaitReads(t.Context()); err != nil {
		t.Fatal(err)
	}
	return runner{endpoints: d.Endpoints}, d
}

// newVirtual starts a one-node cluster in virtual time. The runner has the CLI's default timeouts.
func newVirtual(t *testing.T) (runner, *client.Client) {
	t.Helper()
	c := testcluster.Start(t, testcluster.Options{Size: 1})
	return runner{endpoints: c.Endpoints(), dial: c.Dial, defaultTimeouts: true}, c.Client()
}

// observed returns a runner that calls onRead with the number of bytes that a connection has just received, and
// with its total so far. An error breaks the connection.
func (r runner) observed(onRead func(n, total int) error) runner {
	dial := r.dial
	r.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return &observedConn{Conn: conn, onRead: onRead}, nil
	}
	return r
}

// breakingAfter returns a runner whose connections break once they have received the given number of bytes.
func (r runner) breakingAfter(bytes int) runner {
	return r.observed(func(_, total int) error {
		if total > bytes {
			return io.ErrUnexpectedEOF
		}
		return nil
	})
}

type observedConn struct {
	net.Conn
	onRead func(n, total int) error
	total  int
}

func (c *observedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.total += n
	if broken := c.onRead(n, c.total); broken != nil {
		return 0, broken
	}
	return n, err
}

// newClient returns a client for the runner's cluster, which is closed when the test finishes.
func (r runner) newClient(t testing.TB) *client.Client {
	t.Helper()
	c := testkit.Must(client.New(r.endpoints, client.WithTimeout(testkit.Patience)))(t)
	t.Cleanup(func() { _ = c.Close() }) // the cluster may have stopped
	return c
}

// message parses one JSON document as a protobuf message. Unknown fields fail the test.
func message[M any, P interface {
	*M
	proto.Message
}](t testing.TB, text string) P {
	t.Helper()
	m := P(new(M))
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatalf("cannot parse JSON: %v in %q", err, text)
	}
	return m
}

// decode parses one JSON document.
func decode[T any](t testing.TB, text string) T {
	t.Helper()
	var v T
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("cannot parse JSON: %v in %q", err, text)
	}
	return v
}

// oneNode returns the command line for a single-node cluster in dir. The id argument may differ
// from the node ID in the initial cluster.
func oneNode(t *testing.T, id, dir string) []string {
	t.Helper()
	approveCreation(t, dir)
	addrs := testkit.Addrs(t, 3)
	return []string{
		"server", "--id", id, "--data-dir", dir, "--raft-addr", addrs[2], "--api-addr", addrs[0], "--http-addr", addrs[1],
		"--initial-cluster", id + "=" + addrs[2], "--log-level", "error",
	}
}

// approveCreation lets the node of a directory create a cluster, unless it has one.
func approveCreation(t *testing.T, dir string) string {
	t.Helper()
	if consensus.IsNew(dir) && os.MkdirAll(dir, 0o700) == nil {
		testkit.NoError(t, stave.ApproveCreation(dir))
	}
	return dir
}

// flagOf returns the value of a flag in a command line.
func flagOf(args []string, name string) string {
	for i, a := range args {
		if a == name {
			return args[i+1]
		}
	}
	return ""
}

// serve runs a server until the test calls the returned stop function. That function checks that
// the server exits without an error.
func serve(t *testing.T, args []string) (r runner, stop func()) {
	t.Helper()
	b := runner{}.background(t, args...)
	r = runner{endpoints: []string{flagOf(args, "--api-addr")}}
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := r.run(t.Context(), "database", "list")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})
	return r, func() {
		if code := b.end(t); code != command.ExitOK {
			t.Errorf("the interrupted server exited with code %d, want 0: %s", code, b.errs.String())
		}
	}
}

// wantLines checks that the output matches each pattern. A space in a pattern matches any padding.
func wantLines(t *testing.T, out string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + strings.ReplaceAll(p, " ", " +")).MatchString(out) {
			t.Errorf("output does not match %q:\n%s", p, out)
		}
	}
}

func wantText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// backgroundCommand represents a command that runs in the background until it is interrupted.
type backgroundCommand struct {
	out, errs syncBuffer
	interrupt context.CancelFunc
	done      chan struct{}
	code      int // valid after done is closed
}

// inBackground starts a command. The test's cleanup waits for it, because a server that is still
// shutting down writes to the directory that the cleanup removes next.
func inBackground(t *testing.T, run func(ctx context.Context, out, errs io.Writer) int) *backgroundCommand {
	ctx, cancel := context.WithCancel(t.Context())
	b := &backgroundCommand{interrupt: cancel, done: make(chan struct{})}
	go func() {
		defer close(b.done)
		b.code = run(ctx, &b.out, &b.errs)
	}()
	t.Cleanup(func() { b.end(t) })
	return b
}

func (b *backgroundCommand) exited() bool {
	select {
	case <-b.done:
		return true
	default:
		return false
	}
}

// end interrupts the command and returns its exit code.
func (b *backgroundCommand) end(t *testing.T) int {
	t.Helper()
	b.interrupt()
	return b.wait(t)
}

// wait waits for the command to exit and returns its exit code.
func (b *backgroundCommand) wait(t *testing.T) int {
	t.Helper()
	select {
	case <-b.done:
		return b.code
	case <-time.After(testkit.Patience):
		t.Fatalf("the command did not exit; stdout %q, stderr %q", b.out.String(), b.errs.String())
		return 0
	}
}

// awaitText waits until the command's output contains the given string.
func (b *backgroundCommand) awaitText(t *testing.T, text string) {
	t.Helper()
	testkit.AwaitState(t, text, func() (bool, string) {
		return strings.Contains(b.out.String(), text), b.out.String() + b.errs.String()
	})
}

func TestInBackground_CleanupWaitsForShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b *backgroundCommand
		t.Cleanup(func() { // runs last, like the removal of a data directory
			if !b.exited() {
				t.Error("the cleanup continued while the command was shutting down")
			}
		})
		b = inBackground(t, func(ctx context.Context, _, _ io.Writer) int {
			<-ctx.Done()
			time.Sleep(time.Second)
			return command.ExitOK
		})
	})
}

// devUp starts `stave dev` and returns it with a runner for its cluster.
func devUp(t *testing.T, args ...string) (*backgroundCommand, runner) {
	t.Helper()
	b := runner{}.background(t, append([]string{"dev"}, args...)...)
	b.awaitText(t, "ready: ")
	_, endpoints, ok := strings.Cut(strings.TrimSpace(b.out.String()), "ready: export STAVE_ENDPOINTS=")
	if !ok {
		t.Fatalf("stave dev printed %q, want a ready line with the endpoints", b.out.String())
	}
	return b, runner{endpoints: strings.Split(endpoints, ",")}
}

// These types have the fields of the JSON outputs that tests read. They are separate from the commands' own
// types, so that a renamed field fails a test.

// benchResult is the JSON output for one workload.
type benchResult struct {
	Operations int   `json:"operations"`
	Errors     int   `json:"errors"`
	P50US      int64 `json:"p50_us"`
	P99US      int64 `json:"p99_us"`
	MaxUS      int64 `json:"max_us"`
}

// buildVersion is the JSON output of 'stave version'.
type buildVersion struct {
	Version        string `json:"version"`
	Commit         string `json:"commit"`
	Date           string `json:"date"`
	Go             string `json:"go"`
	Platform       string `json:"platform"`
	FeatureLevel   uint32 `json:"feature_level"`
	SnapshotFormat uint8  `json:"snapshot_format"`
	ExportFormat   uint32 `json:"export_format"`
}

// debugIndex is the content of index.json in a debug archive.
type debugIndex struct {
	Nodes []debugNode `json:"nodes"`
}

// debugNode holds the diagnostics collected from one address.
type debugNode struct {
	Node    string   `json:"node"`
	Address string   `json:"address"`
	Files   []string `json:"files"`
	Missing []string `json:"missing"`
}

// healthProblem is one reason why a cluster is unhealthy. Node is empty if the problem concerns
// buckets or tablet servers rather than a node.
type healthProblem struct {
	Code    string `json:"code"`
	Node    string `json:"node"`
	Message string `json:"message"`
}

// healthReport is the JSON output of 'stave health'.
type healthReport struct {
	Healthy  bool            `json:"healthy"`
	Problems []healthProblem `json:"problems"`
	Advice   []healthProblem `json:"advice"`
}

// importSummary is the JSON output of 'stave import'.
type importSummary struct {
	Rows           int `json:"rows"`
	Batches        int `json:"batches"`
	ChangedBatches int `json:"changed_batches"`
}

// issuedToken is the JSON output of 'stave access token'.
type issuedToken struct {
	ID    string `json:"token_id"`
	Token string `json:"token"`
}

// listedBackup is one element of the JSON output of 'stave snapshot list'.
type listedBackup struct {
	Name string `json:"name"`
}

// recoveryReport is the JSON output of 'stave recover'.
type recoveryReport struct {
	Situation string `json:"situation"`
	Sources   []any  `json:"sources"`
	Source    string `json:"source"`
	AdoptFrom string `json:"adopt_from"`
	Restored  bool   `json:"restored"`
}

// restoreResult is the JSON output of 'stave snapshot restore'.
type restoreResult struct {
	Incarnation       command.Incarnation `json:"incarnation"`
	Revision          uint64              `json:"revision,string"`
	SourceIncarnation command.Incarnation `json:"source_incarnation"`
	SourceRevision    uint64              `json:"source_revision,string"`
	SessionGraceMs    int64               `json:"session_grace_ms,string"`
	ServerGraceMs     int64               `json:"server_grace_ms,string"`
}

// savedDirectory is the JSON output of 'stave snapshot save --data-dir'.
type savedDirectory struct {
	GroupID        string `json:"group_id"`
	LogTerm        uint64 `json:"log_term,string"`
	LogIndex       uint64 `json:"log_index,string"`
	CommittedIndex uint64 `json:"committed_index,string"`
}

// snapshotHeader is the JSON output of 'stave snapshot verify'.
type snapshotHeader struct {
	Incarnation command.Incarnation `json:"incarnation"`
	Revision    uint64              `json:"revision,string"`
	Rows        snapshotRows        `json:"rows"`
}

// snapshotRows holds the row counts of a snapshot file.
type snapshotRows struct {
	Databases uint64 `json:"databases,string"`
}

// savedState is the JSON output of a command that saves the state to a file.
type savedState struct {
	Incarnation command.Incarnation `json:"incarnation"`
	Revision    uint64              `json:"revision,string"`
}
