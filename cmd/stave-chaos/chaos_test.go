package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/script"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const scriptsDir = "../../testdata/scripts"

// staveChaos runs a command line. It checks the exit code, and that the output matches each
// pattern. It returns the report directory, which is kept if the test fails. The seed is 1 unless args has another.
func staveChaos(t *testing.T, args []string, wantCode int, patterns ...string) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "stave-reports-") //nolint:usetesting // see above
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			_ = os.RemoveAll(dir)
		}
	})

	if args[0] != "check" { // which only reads a history
		args = slices.Insert(args, 1, "--seed=1")
	}

	var out bytes.Buffer
	if code := chaos.Run(t.Context(), &out, &out, append(args, "--report", dir)); code != wantCode {
		t.Fatalf("stave-chaos %v: exit code %d, want %d\n%s", args, code, wantCode, &out)
	}

	for _, p := range patterns {
		if !regexp.MustCompile(p).Match(out.Bytes()) {
			t.Errorf("stave-chaos %v: the output does not match %q:\n%s", args, p, &out)
		}
	}
	return dir
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "own", name)
	if err := os.Mkdir(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

func readFile(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// All scripts are valid, including the one in the README. "make check" runs them.
func TestScripts_Valid(t *testing.T) {
	files, err := filepath.Glob(scriptsDir + "/*/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("found scripts %v (error: %v), want at least one", files, err)
	}

	readme := regexp.MustCompile("(?s)```text\n(cluster .*?)```").FindStringSubmatch(readFile(t, "../../README.md"))
	if readme == nil {
		t.Fatal("the README has no script")
	}

	for _, file := range append(files, writeFile(t, "readme.txt", readme[1])) {
		if _, err := script.Parse(file); err != nil {
			t.Error(err)
		}
	}
}

func TestScripts_Mistakes(t *testing.T) {
	for text, want := range map[string]string{
		"cluster 3\nkill n1":                                 ":2: the script has no 'check'",
		"cluster 3\n[sim] check":                             ":2: the script has no 'check'",
		"kill n1\ncluster 3\ncheck":                          ":1: kill: must come after 'cluster'",
		"cluster 3\n\n# comment\nisolat n1\ncheck":           ":4: isolat n1: unknown command; 'stave-chaos faults'",
		"cluster 3\n? kill n4\ncheck":                        `:2: kill: unknown node "n4"`,
		"cluster 3\n[netns] slow n1 fast\ncheck":             `:2: slow: invalid duration "fast"`,
		"cluster 3\nsleep 1\ncheck":                          `:2: sleep: invalid duration "1"`,
		"cluster 3\nstdout '('\ncheck":                       ":2: stdout: error parsing regexp",
		"cluster 3\nwriters 1 for 1s kw\ncheck":              `:2: writers: unknown workload "kw"`,
		"cluster 3\nwriters 1 for 1s &\ncheck":               ":3: check: a command is still running",
		"cluster 3\nnemesis ring for 1s\ncheck":              ":2: nemesis: not supported: the cluster needs at least 4 nodes",
		"cluster 3\npartition n1 n2\ncheck":                  ":2: partition: usage: partition HOSTS | HOSTS",
		"cluster 3\npartition n1 n2 | n2 n3\ncheck":          ":2: partition: n2 is in more than one group",
		"cluster 3\nsick-silent leader\ncheck":               ":2: sick-silent: not supported: the cluster needs the option simulation",
		"cluster 3\nwipe t0\ncheck":                          ":2: wipe: not supported: the cluster needs the option tablets=N",
		"cluster 3 tablets=3\ndisk-full t0\ncheck":           ":2: disk-full: t0 is not a node",
		"cluster 3\nthrottle n1\ncheck":                      ":2: throttle: usage: throttle HOSTS RATE",
		"cluster 3\nnemesis kil for 1s\ncheck":               `:2: nemesis: unknown fault "kil"`,
		"cluster 3 simulation\nload isr=1\ncheck":            `:2: load: unknown workload of a simulation "isr"`,
		"cluster 3 simulation spares=1\ncheck":               ":1: cluster: a simulation has its own machines",
		"cluster 3\nkill tablets\ncheck":                     `:2: kill: unknown node "tablets"`,
		"cluster 3\nkill victim\ncheck":                      ":2: kill: the selector victim must come after",
		"cluster 3\ncut n1 n1\ncheck":                        ":2: cut: FROM and TO are both n1",
		"cluster 3\ncheck effective kil":                     `:2: check: unknown fault "kil"`,
		"cluster 3\ncheck\nkill n1":                          ":3: kill: must come before 'check'",
		"# only docker: it has containers\ncluster 3\ncheck": `:1: unknown backend "docker"`,
	} {
		if _, err := script.Parse(writeFile(t, "s.txt", text)); err == nil ||
			!strings.Contains(err.Error(), "s.txt"+want) {
			t.Errorf("script %q: error %v, want %q", text, err, want)
		}
	}
}

// A mistake in any script prevents all scripts from running.
func TestRun_ValidatesFirst(t *testing.T) {
	dir := staveChaos(t, []string{"run", scriptsDir + "/partition", writeFile(t, "s.txt", "cluster 3\n")}, 2, `s.txt:1: `)
	if reports, _ := os.ReadDir(dir); len(reports) > 0 {
		t.Errorf("found reports %v, want none", reports)
	}
}

// A passing run has a report, and its history passes again unless a read in it is changed.
func TestRun_ReportAndCheck(t *testing.T) {
	t.Parallel()
	dir := staveChaos(t, []string{"run", scriptsDir + "/partition/isolated_leader.txt", "--net=sim", "--seed=7"}, 0,
		`PASS  partition/isolated_leader \(.* longest outage`, `to repeat: .* --net=sim --seed=7\n`)
	dir = filepath.Join(dir, "partition/isolated_leader")
	page := readFile(t, dir, "report.html")
	for _, want := range []string{"data:image/svg", "data:application/gzip", "isolate n", "n1.log", "the limit is 4s"} {
		if !strings.Contains(page, want) {
			t.Errorf("the report does not contain %q", want)
		}
	}

	staveChaos(t, []string{"check", filepath.Join(dir, "history.jsonl")}, 0, "PASS")

	history := readFile(t, dir, "history.jsonl")
	read := regexp.MustCompile(`"Read":{"Version":[1-9]\d*,"Value":"`).FindStringIndex(history)
	if read == nil {
		t.Fatal("the history has no read of an existing key")
	}

	changed := writeFile(t, "h.jsonl", history[:read[1]]+"other"+history[read[1]:])
	dir = staveChaos(t, []string{"check", changed}, 1, `replay: caller \d+ read`, `linearizable: .* got \[read -> "other`)
	if !strings.Contains(readFile(t, dir, "check/report.html"), "<iframe") {
		t.Error("the report of a violation has no visualization")
	}

	truncated := history[:strings.LastIndex(strings.TrimSpace(history), "\n")]
	staveChaos(t, []string{"check", writeFile(t, "h.jsonl", truncated)}, 2, "truncated")
	staveChaos(t, []string{"check", writeFile(t, "h.jsonl", history+history)}, 2, "the file must end")
	backward := strings.Replace(history, `"Return":`, `"Return":-`, 1)
	staveChaos(t, []string{"check", writeFile(t, "h.jsonl", backward)}, 2, `line \d+: the field Return is -`)
}

// An interrupt while the cluster starts is not a violation.
func TestRun_InterruptedStart(t *testing.T) {
	t.Parallel()
	s, err := script.Parse(writeFile(t, "s.txt", "cluster 3\ncheck"))
	if err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		runner := script.Runner{
			Kind: cluster.Sim, Dir: t.TempDir(), Progress: t.Logf, Log: t.Output(),
			Open: func(cfg cluster.Config) (*cluster.Cluster, error) {
				interrupt()
				return cluster.NewSim(cfg), nil
			},
		}
		if r := runner.Run(ctx, s); r.Status() != history.Skip {
			t.Errorf("status = %s with problems %v, want %s", r.Status(), r.Report.Problems(), history.Skip)
		}
	})
}

// An interrupt during the final checks does not hide that a command has failed.
func TestRun_InterruptedAfterFailure(t *testing.T) {
	t.Parallel()
	s := testkit.Must(script.Parse(writeFile(t, "s.txt", "cluster 1\nkill n1\nawait leader within 1s\ncheck")))(t)

	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		runner := script.Runner{
			Kind: cluster.Sim, Dir: t.TempDir(), Log: t.Output(),
			Open: func(cfg cluster.Config) (*cluster.Cluster, error) { return cluster.NewSim(cfg), nil },
			Progress: func(_ string, args ...any) {
				if strings.Contains(fmt.Sprint(args...), "await") {
					time.AfterFunc(time.Second+time.Millisecond, interrupt)
				}
			},
		}
		if r := runner.Run(ctx, s); r.Status() != history.Fail || ctx.Err() == nil {
			t.Errorf("status = %s with the context's error %v, want %s after an interrupt", r.Status(), ctx.Err(), history.Fail)
		}
	})
}

func TestRun_BinaryExits(t *testing.T) {
	t.Parallel()
	binary, err := exec.LookPath("false")
	if err != nil {
		t.Skip(err)
	}
	staveChaos(t, []string{"run", writeFile(t, "s.txt", "cluster 1\ncheck"), "--net=proxy", "--binary", binary}, 1,
		"n1 exited unexpectedly", "n1 exited during the startup")
}

func TestRun_Verdicts(t *testing.T) {
	const load = "cluster 3\nmax-outage %s\nwriters 1 for 9s &\nsleep 1s\n"
	for name, c := range map[string]struct {
		script string
		code   int
		output string
	}{
		"election exceeds the limit": {
			strings.Replace(load, "%s", "200ms", 1) + "isolate leader\nwait\ncheck", 1, "availability: .* limit of 200ms",
		},
		"time without a majority is exempt": {
			strings.Replace(load, "%s", "4s", 1) + "kill majority\nsleep 5s\nstart down\nwait\ncheck", 0, "PASS",
		},
		"limit without a workload": {"cluster 1\nmax-outage 1s\ncheck", 1, "availability: .* no workload"},
		"unsupported step": {
			"cluster 1\n? reject n1\ncheck", 3, `SKIP .*\n.*s.txt:2: rejected packets: not supported`,
		},
		"failed command": {"cluster 1\nstave kv get x\ncheck", 1, `script: .*s.txt:2: .*exit code 1`},
		"check without operations": {
			"cluster 3\nisolate leader\ncheck linearizable watches leases", 1, `(?s)"linearizable" was not.*"watches".*"leases"`,
		},
		"check without successful operations": {
			"cluster 1\nkill all\nwriters 1 for 1s kv locks znode-order\ncheck exactly-once leases session-order", 1,
			`(?s)"exactly-once" was not.*"leases".*"session-order"`,
		},
		"effect by the fault's name": {"cluster 1\ndisk-ro n1\nrestart n1\ncheck effective disk-ro restart", 0, "PASS"},
		"fault on a stopped node":    {"cluster 1\nkill n1\ndisk-ro n1\ncheck effective disk-ro", 1, `"disk-ro" did not occur`},
		"removed victim stays down": {
			"cluster 1 spares=1\nchange-members\nvictim n2\nchange-members\nrestart victim\ncheck", 0, "PASS",
		},
		"restore without a copy": {"cluster 1 tablets=3\nrestore-dir t0\ncheck", 1, "t0 has not been copied"},
		"fault without effect":   {"cluster 1\ncheck effective kill", 1, `"kill" did not occur`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			staveChaos(t, []string{"run", writeFile(t, "s.txt", c.script), "--net=sim"}, c.code, c.output)
		})
	}
}

func TestRandom_Passes(t *testing.T) {
	testkit.Slow(t)
	for name, args := range map[string][]string{
		"simulation": {"--seeds=2", "--nodes=3"},
		"rows":       {"--seeds=2", "--tablets=3,4"},
		"archive":    {"--seeds=2", "--archive", "--duration=8s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			args := append([]string{"random", "--net=sim"}, args...)
			dir := staveChaos(t, args, 0, `2 passed, 0 failed`, `\d+ calls, .*\d+ start`)
			if reports, _ := os.ReadDir(dir); len(reports) > 0 {
				t.Errorf("found reports %v, want none for seeds that pass", reports)
			}
		})
	}
}

// A run that fails prints its script, and that script fails in the same way.
func TestRandom_PrintsScriptThatRepeatsFailure(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	args := []string{
		"random", "--net=sim", "--seed=3", "--archive", "--nemesis=isolate,kill", "--duration=1s", "--max-outage=1ms",
	}
	const problem = `availability: .* limit of 1ms`
	dir := staveChaos(t, args, 1, problem, `(?s)script, saved as .*script.txt:\n.*cluster 3 .*victim .*recover.*check\n`)

	file := filepath.Join(dir, "random", "script.txt")
	if !strings.Contains(readFile(t, dir, "random", "report.html"), "load kv=4") {
		t.Error("the report does not contain the script")
	}
	staveChaos(t, []string{"run", file, "--net=sim", "--seed=3"}, 1, problem)
}

func TestRandom_RejectsInvalidFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--nemesis=kil":                `--nemesis: unknown fault "kil"`,
		"--except=resume":              "--except: resume is never injected at random",
		"--nodes=3,2":                  "--nodes is 2, want 3 to 7",
		"--tablets=2":                  "--tablets is 2, want 3 to 7",
		"--max-outage=1s":              "--max-outage needs --net sim",
		"--nemesis=kill --except=kill": "exclude each other",
		"--seeds=0":                    "--seeds is 0, want at least 1",
		"--no-sync":                    "--no-sync needs --tablets",
		"--standard-knobs=client":      "--standard-knobs needs a simulation",
		"--net=sim --max-outage=1s":    "--max-outage needs --archive",
		"--net=sim --duration=0s":      "--duration is 0s, want a positive value",
	} {
		staveChaos(t, append([]string{"random"}, strings.Fields(flags)...), 2, want)
	}
}

func TestRandom_SkipsWithoutSupportedFault(t *testing.T) {
	t.Parallel()
	staveChaos(t, []string{"random", "--net=sim", "--archive", "--nemesis=reject,wipe"}, 3,
		`no fault is left: .*did not inject wipe `)
}

// A run against an embedded node leaves its data as it was.
func TestRun_Endpoints(t *testing.T) {
	t.Parallel()
	srv, err := stave.Start(seams.Disposable(t.Context()), stave.Config{Dir: t.TempDir(), APIAddr: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	c := srv.Client()
	if _, err := c.Put(t.Context(), "bank/0", []byte("mine")); err != nil {
		t.Fatal(err)
	}

	ctx, interrupt := context.WithCancel(t.Context())
	var out bytes.Buffer
	code := make(chan int)
	go func() {
		code <- chaos.Run(ctx, &out, &out, []string{"run", "--seed=1", "--endpoints", srv.APIAddr(), "--report", t.TempDir()})
	}()

	testkit.AwaitState(t, "a rescaled table", func() (bool, string) {
		tables, _, err := c.Tables(t.Context(), "")
		return err == nil && len(tables) > 0 && tables[0].Epoch > 2, "no such table"
	})

	interrupt()
	if <-code != 0 {
		t.Fatalf("the run did not pass:\n%s", &out)
	}

	testkit.AwaitState(t, "the expiry of sessions that were not closed in time", func() (bool, string) {
		locks, _, err := c.KeyValues(t.Context(), "lock/")
		return err == nil && len(locks) == 0, fmt.Sprint(locks, err)
	})
	requireOnlyKey(t, c, "bank/0", "mine")
}

func requireOnlyKey(t *testing.T, c *client.Client, key, value string) {
	t.Helper()
	databases, _, err := c.Databases(t.Context())
	if err != nil || len(databases) > 0 {
		t.Errorf("databases = %v, %v; want none", databases, err)
	}
	keys, _, err := c.KeyValues(t.Context(), "")
	if err != nil || len(keys) != 1 || keys[0].Key != key || string(keys[0].Value) != value {
		t.Errorf("keys = %v, %v; want only %s", keys, err, key)
	}
}
