package simulation

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// exemptions lists the operations that no scenario calls by name, with the reason.
var exemptions = map[string]string{
	"Cluster/Commands":      "carries Client.Do",
	"Cluster/Reads":         "carries the Go client's reads of single objects",
	"Cluster/Diagnostics":   "describes one node, sick or not, and would profile the whole simulation",
	"Client.Invoke":         "carries every unary RPC through the Go client",
	"Client.NewStream":      "carries every streaming RPC through the Go client",
	"Collect":               "carries the lists, such as Client.Tables",
	"Client.Watch":          "carries Client.WatchKeys and the cache",
	"Watcher.Next":          "carries Client.WatchKeys and the cache",
	"Client.OpenRouterWith": "carries Client.OpenRouter",
	"Cluster/CheckStop":     judgesServers,
	"Admin.CheckStop":       judgesServers,
	"Admin.AwaitStop":       judgesServers,
	"Admin.ServersOf":       "filters Client.Servers by the nodes that embedded tablet servers report",
	"Admin.Backup":          wrapsProcedure,
	"Admin.AddMember":       wrapsProcedure,
	"Admin.PromoteMember":   wrapsProcedure,
	"Admin.RemoveMember":    wrapsProcedure,
	"Admin.Restore":         wrapsProcedure,
	"Reader.Read":           "needs tablet servers with rows; the row seeds run it all the time",
	"Admin.Rebalance":       waitsForServers,
	"Admin.RemoveMachine":   waitsForServers,
	"Admin.ReplaceMachine":  waitsForServers,
	"Admin.Recover":         waitsForServers,
}

const (
	wrapsProcedure  = "wraps an RPC of a procedure, which runs only once in a trial"
	judgesServers   = "changes nothing, and describes tablet servers; test/machines restarts them by it"
	waitsForServers = "waits for tablet servers to copy rows; test/machines interrupts it at every step"
)

// blockingFunction matches an exported function, or method of an exported type, whose first parameter is a context.
var blockingFunction = regexp.MustCompile(
	`(?m)^func (?:\(\w+ \*?([A-Z]\w*)\S*\) )?([A-Z]\w*)(?:\[[^(]*\])?\(\s*\w+ context\.Context`)

func publicOperations(t *testing.T) (names []string) {
	for _, method := range rpcMethods() {
		names = append(names, rpcName(method))
	}

	return slices.Concat(names, blockingFunctions(t, "admin"), blockingFunctions(t, "client"))
}

// blockingFunctions returns the functions and methods in the API of a package that take a context.
func blockingFunctions(t *testing.T, pkg string) (names []string) {
	for _, path := range testkit.Must(filepath.Glob("../../../../" + pkg + "/*.go"))(t) {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		for _, match := range blockingFunction.FindAllStringSubmatch(string(testkit.Must(os.ReadFile(path))(t)), -1) {
			receiver, name := match[1], match[2]
			if receiver != "" {
				name = receiver + "." + name
			}
			names = append(names, name)
		}
	}
	return names
}

// runAllScenarios runs every scenario with every kind of access, on a healthy cluster.
func (s *Simulation) runAllScenarios(ctx context.Context) error {
	if err := s.awaitLeases(ctx); err != nil {
		return err
	}

	healthy := &trial{description: "no fault"}
	var users sync.WaitGroup
	for _, sc := range scenarios {
		for _, via := range sc.access {
			users.Go(func() { s.runScenario(ctx, sc.run, via, healthy) })
		}
	}
	users.Wait()

	for _, procedure := range s.procedures() {
		s.runScenario(ctx, procedure, viaBatched, healthy)
	}
	return nil
}

func TestScenarios_CoverEveryOperation(t *testing.T) {
	testkit.Slow(t)
	var s *Simulation
	synctest.Test(t, func(t *testing.T) {
		const seed = 4
		cfg := cluster.Config{Dir: t.TempDir(), SnapshotThreshold: 20}
		Configure(&cfg, seed)
		c := cluster.NewSim(cfg)
		load := history.NewLoad(c, history.New(c.StartTime()), seed)
		load.Pause = 150 * time.Millisecond
		s = testkit.Must(New(c, load, []string{""}))(t)
		defer func() { testkit.NoError(t, s.Finish(t.Context())) }()

		testkit.NoError(t, s.Start(t.Context()))
		testkit.NoError(t, s.runAllScenarios(t.Context()))
	})
	for _, problem := range s.Check().Problems() {
		t.Error(problem)
	}

	operations := publicOperations(t)
	for _, name := range operations {
		isExercised := s.operations[name] > 0
		_, isExempt := exemptions[name]
		if !isExercised && !isExempt {
			t.Errorf("no scenario completes %s: add it to one, or to the exemptions", name)
		}
		if isExercised && isExempt {
			t.Errorf("a scenario completes %s: remove it from the exemptions", name)
		}
	}
	for name := range exemptions {
		if !slices.Contains(operations, name) {
			t.Errorf("%s is exempt, but is not an operation", name)
		}
	}
	if s.cluster.Counts()["snapshots-loaded"] < 2 {
		t.Errorf("the inspector found none of the nodes' snapshots")
	}
}
