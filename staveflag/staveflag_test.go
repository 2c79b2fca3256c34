package staveflag

import (
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/tablet/replog"
)

// machineArgs returns the arguments of a valid one-node machine.
func machineArgs(t *testing.T) []string {
	issue := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	testkit.NoError(t, issue.CA())
	return []string{
		"-id", "n1", "-data-dir", filepath.Join(issue.Dir, "node"), "-tablet-dir", filepath.Join(issue.Dir, "rows"),
		"-certs-dir", testkit.Must(issue.Node("n1", []string{"127.0.0.1"}))(t),
		"-server-id", "010", "-tablet-addr", "127.0.0.1:0",
	}
}

func runMachine(t *testing.T, args []string, run func(context.Context, machine.Config) error) error {
	set, f := configFlags()
	f.DefineTablet()
	testkit.NoError(t, set.Parse(args))
	return f.Run(t.Context(), Process{Stderr: io.Discard}, run)
}

func TestRun_FillsTheTabletServer(t *testing.T) {
	file := writeConfig(t, "rack = \"r1\"\ntablet_ttl = \"3s\"\nreserve_bytes = \"1MiB\"\nbackup_to = \"backups\"")
	var got machine.Config
	testkit.NoError(
		t,
		runMachine(t, append(machineArgs(t), "--config", file), func(_ context.Context, cfg machine.Config) error {
			got = cfg
			return nil
		}),
	)

	s := got.Tablet
	if s.ID != 10 || s.Rack != "r1" || s.TTL != 3*time.Second || s.ReserveBytes != 1<<20 ||
		got.Node.Backup.Dir != "backups" {
		t.Errorf("the tablet server is %+v, and the backups are %+v", s, got.Node.Backup)
	}
}

func TestRun_ChecksTheEnvironment(t *testing.T) {
	args := machineArgs(t)
	for entry, want := range map[string]string{
		"STAVE_BACKUPTO=b":     "did you mean STAVE_BACKUP_TO?",
		"STAVE_TABLET_TLL=3s":  "did you mean STAVE_TABLET_TTL?",
		"stave_backup_to=b":    "did you mean STAVE_BACKUP_TO?",
		"STAVE_RACK=r1":        "runs in rack r1",
		"STAVE_ENDPOINTS=n1:1": "runs in rack ",
	} {
		set, f := configFlags()
		f.DefineTablet()
		testkit.NoError(t, set.Parse(args))
		process := Process{Environ: []string{entry}, Stderr: io.Discard}
		err := f.Run(t.Context(), process, func(_ context.Context, cfg machine.Config) error {
			return errors.New("runs in rack " + cfg.Tablet.Rack)
		})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with %s, Run returned %v, want %q", entry, err, want)
		}
	}
}

func TestRun_NamesTheFlag(t *testing.T) {
	valid := slices.Clip(machineArgs(t))
	for want, args := range map[string][]string{
		"--data-dir is required; --server-id is required": nil,
		"also set --advertise-tablet":                     append(valid, "-tablet-addr", ":8000"),
		`--tablet-addr is "8000", want HOST:PORT`:         append(valid, "-tablet-addr", "8000"),
		"--certs-dir (see 'stave cert') is required":      append(valid, "-certs-dir", ""),
		`--backup-to follows the argument "stray"`:        append(valid, "stray", "--backup-to=b"),
		"built without S3":                                append(valid, "-backup-to", "s3://b"),
		"--tablet-ttl is 1ms":                             append(valid, "-tablet-ttl", "1ms"),
		"create the files with 'stave cert node'":         append(valid, "-certs-dir", t.TempDir()),
		"use an absolute path":                            append(valid, "-tablet-dir", "~/rows"),
	} {
		err := runMachine(t, args, func(context.Context, machine.Config) error { return nil })
		if usage, ok := errors.AsType[*UsageError](err); !ok || !strings.Contains(usage.Message, want) {
			t.Errorf("got %v, want a usage error with %q", err, want)
		}
	}
}

func TestRun_NamesTheFlagOfAPortInUse(t *testing.T) {
	taken := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer taken.Close()

	args := append(machineArgs(t), "-tablet-addr", taken.Addr().String())
	err := runMachine(t, args, func(ctx context.Context, cfg machine.Config) error {
		_, err := machine.Start(ctx, cfg, func(*replog.Transport) replog.Store { return nil })
		return err
	})
	if err == nil || !strings.HasPrefix(err.Error(), "--tablet-addr: ") {
		t.Errorf("got %v, want an error about --tablet-addr", err)
	}
}

func TestFill_SetsTheProgramsOwnFlags(t *testing.T) {
	set := flag.NewFlagSet("program", flag.ContinueOnError)
	f := Define(set)
	fromFile := set.Int("page-rows", 0, "")
	fromVariable := set.String("greeting", "", "")

	env := map[string]string{"STAVE_CONFIG": writeConfig(t, "page_rows = 7\ngreeting = 'no'"), "STAVE_GREETING": "yes"}
	testkit.NoError(t, f.Fill(func(name string) (string, bool) {
		value, ok := env[name]
		return value, ok
	}))
	if *fromFile != 7 || *fromVariable != "yes" {
		t.Errorf("the flags are %d and %q, want 7 and yes", *fromFile, *fromVariable)
	}
}

func TestRun_NamesTheFlagThatFixesAWrongDirectory(t *testing.T) {
	start := func(ctx context.Context, cfg machine.Config) error {
		m, err := machine.Start(ctx, cfg, func(*replog.Transport) replog.Store { return struct{ replog.Store }{} })
		if err != nil {
			return err
		}
		return m.Close()
	}
	used := slices.Clip(machineArgs(t))
	testkit.NoError(t, runMachine(t, used, start))

	for want, args := range map[string][]string{
		"but --server-id is 2; correct that or --tablet-dir": append(used, "-server-id", "2"),
		"or set --adopt-from to":                             append(used, "-data-dir", t.TempDir()),
	} {
		if err := runMachine(t, args, start); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
