package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
