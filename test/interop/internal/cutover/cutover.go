// Package cutover migrates a running ZooKeeper ensemble to Stave, and measures how its clients are affected. The
// acceptance test, the demo and the benchmark share it.
package cutover

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/relay"
)

// Config describes a migration. Dir and Logf are required.
type Config struct {
	// Dir is where all data and log files are created. ZooKeeper uses the subdirectory ZooKeeperDir.
	Dir     string
	Version ensemble.Version
	// Manual disables reconfiguration. Clients then connect through relays, which move to Stave like virtual IP
	// addresses. Otherwise, clients can only find Stave through /zookeeper/config.
	Manual bool
	// ClientAddrs puts client addresses in ZooKeeper's server lines. Curator would then bypass the relays, so it
	// cannot be combined with Manual.
	ClientAddrs bool
	// JVMOptions are those of ZooKeeper's servers, as in ensemble.Config.
	JVMOptions []string
	// Logf receives a line for each step, and the output of the commands.
	Logf func(format string, args ...any)
}

// ZooKeeperDir is the name of the ensemble.Config.Dir of ZooKeeper within Config.Dir.
const ZooKeeperDir = "zookeeper"

// Migration is a ZooKeeper ensemble and the Stave cluster that replaces it, with three nodes each.
type Migration struct {
	ZooKeeper *ensemble.Ensemble
	Stave     *ensemble.Ensemble

	cfg    Config
	relays *relay.Relays // nil unless cfg.Manual is set
}

// Start starts both systems. The caller must call Close.
func Start(ctx context.Context, cfg Config) (_ *Migration, err error) {
	m := &Migration{cfg: cfg}
	defer func() {
		if err != nil {
			m.Close()
		}
	}()

	m.ZooKeeper, err = ensemble.Start(ctx, ensemble.Config{
		System: ensemble.ZooKeeper, Dir: filepath.Join(cfg.Dir, ZooKeeperDir), Nodes: 3, Version: cfg.Version,
		Advertise: cfg.ClientAddrs, JVMOptions: cfg.JVMOptions,
		ZooKeeperSettings: []string{fmt.Sprintf("reconfigEnabled=%t", !cfg.Manual)},
		JVMProperties: []string{
			"zookeeper.DigestAuthenticationProvider.superDigest=" + zk.DigestACL(0, "super", "password")[0].ID,
		},
	})
	if err != nil {
		return nil, err
	}

	m.Stave, err = ensemble.Start(ctx, ensemble.Config{
		System: ensemble.Stave, Dir: filepath.Join(cfg.Dir, "stave"), Nodes: 3, Advertise: !cfg.Manual,
	})
	if err != nil {
		return nil, err
	}
	if cfg.Manual {
		m.relays, err = relay.Start(m.ZooKeeper.Addrs())
		if err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile(filepath.Join(cfg.Dir, "superuser"), []byte("super:password"), 0o600); err != nil {
		return nil, err
	}
	return m, nil
}

// Close kills all servers.
func (m *Migration) Close() {
	if m.relays != nil {
		m.relays.Close()
	}
	for _, e := range []*ensemble.Ensemble{m.ZooKeeper, m.Stave} {
		if e != nil {
			e.Close()
		}
	}
}

// ConnectString returns the addresses that ZooKeeper's clients are configured with.
func (m *Migration) ConnectString() string {
	if m.relays != nil {
		return strings.Join(m.relays.Addrs(), ",")
	}
	return m.ZooKeeper.ConnectString()
}

// Step is a line of progress from the command.
type Step struct {
	Time time.Time
	Text string
}

// Mirror runs "stave zookeeper migrate" until Stave has caught up.
func (m *Migration) Mirror(ctx context.Context) ([]Step, error) { return m.migrate(ctx, "--once") }

// CutOver runs "stave zookeeper migrate --cut-over", and follows its instructions.
func (m *Migration) CutOver(ctx context.Context) ([]Step, error) {
	return m.migrate(ctx, "--cut-over", "--yes")
}

func (m *Migration) migrate(ctx context.Context, flags ...string) (steps []Step, _ error) {
	binary, err := ensemble.StaveBinary(ctx)
	if err != nil {
		return nil, err
	}

	args := slices.Concat([]string{
		"zookeeper", "migrate", "--from", m.ConnectString(), "--zookeeper-digest-file", "superuser",
		"--endpoints", m.Stave.APIAddr(0), "--allow-advertised", // no client has a chroot
	}, flags)
	m.cfg.Logf("    $ stave %s", strings.Join(args, " "))
	cmd := exec.CommandContext(ctx, binary, args...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	cmd.Dir = m.cfg.Dir
	cmd.Stderr = cmd.Stdout
	started := time.Now()
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	var last string
	for lines := bufio.NewScanner(out); lines.Scan(); {
		last = lines.Text()
		steps = append(steps, Step{Time: time.Now(), Text: last})
		m.cfg.Logf("    %5.2f s  %s", time.Since(started).Seconds(), last)
		if !strings.HasPrefix(last, "step ") {
			continue // not an instruction to the operator
		}

		switch {
		case m.relays == nil:
			_ = cmd.Process.Kill() // the error below quotes the unexpected instruction
		case strings.HasPrefix(last, "step 1 of 2"):
			m.relays.Redirect(m.Stave.Addrs())
		case strings.HasPrefix(last, "step 2 of 2"):
			m.ZooKeeper.Close()
		}
	}

	if err := cmd.Wait(); err != nil {
		return nil, fmt.Errorf("stave %s: %w: %s", strings.Join(args, " "), err, last)
	}
	return steps, nil
}
