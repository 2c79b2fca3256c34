package cli

import (
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSessionList_ShowsHoldersAndWaiters(t *testing.T) {
	t.Parallel()
	r, d := newDev(t, 1)
	c := d.Nodes[0].Client()
	holder, err := c.OpenSession(testkit.Context(t), time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"jobs", "jobs/a"} {
		if _, err := holder.Lock(testkit.Context(t), name); err != nil {
			t.Fatal(err)
		}
	}

	r.background(t, "lock", "jobs/a", "--ttl", "2m", "--", "true")
	const age = ` \(requested (\dm)?\d+s ago\)`
	process := ` +\S.* on .+, process ` + strconv.Itoa(os.Getpid()) + `\n`
	want := regexp.MustCompile(`^SESSION.*\n.* 1m0s .* 2 +lock jobs` + age + `,lock jobs/a` + age + ` +-` + process +
		`.* 2m0s .* 1 +- +lock jobs/a` + age + process + `$`)
	testkit.AwaitState(t, "a holder and a waiter", func() (bool, string) {
		out := r.must(t, "session", "list")
		return want.MatchString(out), out
	})
}

func TestLock_NamesHolderOnTerminal(t *testing.T) {
	t.Parallel()
	r, d := newDev(t, 1)
	holder, err := d.Nodes[0].Client().OpenSession(testkit.Context(t), time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	for _, flags := range [][]string{nil, {"--wait", "10m"}} {
		l, err := holder.Lock(testkit.Context(t), "job")
		if err != nil {
			t.Fatal(err)
		}

		var errs syncBuffer
		inv := r.invocation(io.Discard, &errs)
		inv.AtTerminal = true
		args := append([]string{"lock", "job", "--endpoints", strings.Join(r.endpoints, ",")}, flags...)
		code := make(chan int, 1)
		go func() { code <- run(t.Context(), inv, append(args, "--", "true")) }()
		testkit.AwaitState(t, "a notice", func() (bool, string) { return errs.String() != "", "" })
		if err := l.Unlock(testkit.Context(t)); err != nil {
			t.Fatal(err)
		}

		if got := <-code; got != 0 {
			t.Errorf("lock %q: exit code = %d, want 0", flags, got)
		}
		wantLines(t, errs.String(), `\Anotice: waiting for lock job: held by node n1 on .+, process \d+\n\z`)
	}
}

func TestKVPut_TTL(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "kv", "put", "long", "1", "--ttl", "1h")
	r.fails(t, command.ExitFailure, []string{"VERSION_CONFLICT"}, "kv", "put", "long", "2", "--ttl", "1h",
		"--expect-version", "0")
	if out := r.must(t, "session", "list", "--all"); strings.Count(out, "kv put") != 1 {
		t.Errorf("sessions after a successful and a failed put:\n%swant one", out)
	}
	r.must(t, "kv", "put", "short", "1", "--ttl", "3s")
	testkit.AwaitState(t, "only the short key to expire", func() (bool, string) {
		out := r.must(t, "kv", "list")
		return !strings.Contains(out, "short") && strings.Contains(out, "long"), out
	})
}

func TestKVDelete_PrefixOfManyKeys(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	r, d := newDev(t, 1)
	const keys = state.MaxPrefixDeletes + 128
	for first := 0; first < keys; first += 128 {
		var txn catalog.Txn
		for i := range 128 {
			txn.Ops = append(txn.Ops, catalog.Op{Key: "p/" + strconv.Itoa(first+i)})
		}
		if _, err := d.Nodes[0].Client().Do(testkit.Context(t), txn); err != nil {
			t.Fatal(err)
		}
	}

	r.must(t, "kv", "txn", "--put", "p=1", "--put", "q=1")
	if out := r.must(t, "kv", "delete", "p/", "--prefix"); !strings.Contains(out, "\n"+strconv.Itoa(keys)+" ") {
		t.Errorf("kv delete printed:\n%swant %d deleted keys", out, keys)
	}
	if n := d.Nodes[0].Node().State().Counts().Keys; n != 2 {
		t.Errorf("%d keys remain, want the 2 keys without the prefix", n)
	}
}
