package overload

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// attackerEnv holds the plan, as JSON, in the process that runs the attacks.
const attackerEnv = "STAVE_OVERLOAD_PLAN"

// plan has the addresses of the target, and an identity for each selected attack.
type plan struct {
	Raft, API, HTTP, ZooKeeper string
	Attackers                  []*identity
}

type identity struct {
	CertsDir string
	Lease    catalog.Lease // set only if the attacker has the tablet role
	Led      *pb.ISRChange // a bucket that the tablet server leads
}

// attack runs the attacks in a child process until ctx is done. In one process, the victims would wait
// for the Go scheduler behind thousands of attackers, and report that time as the node's latency.
func (r *run) attack(ctx context.Context, names string, p plan) {
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestOverload$", "-attacks", names,
		"-duration", duration.String(), "-scale", fmt.Sprint(r.scale))
	cmd.Env = append(os.Environ(), attackerEnv+"="+string(testkit.Must(json.Marshal(p))(r.t)))
	cmd.Cancel = testkit.Must(cmd.StdinPipe())(r.t).Close
	cmd.Stderr = r.t.Output()
	out, err := cmd.Output()
	if cmd.ProcessState == nil || !cmd.ProcessState.Success() {
		r.t.Errorf("the attackers failed: %v\n%s", err, out)
	}
}

// runAttacks is the main function of the child process. It runs until its standard input is closed.
func runAttacks(t *testing.T, selected []attack) {
	var p plan
	if err := json.Unmarshal([]byte(os.Getenv(attackerEnv)), &p); err != nil {
		t.Fatal(err)
	}

	target := &node{raft: p.Raft, api: p.API, http: p.HTTP, zooKeeper: p.ZooKeeper}
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var attackers []*attacker
	for i, at := range selected {
		id := p.Attackers[i]
		a := &attacker{identity: id, principal: openPrincipal(t, id.CertsDir), target: target, host: host(i + 1)}
		if strings.HasPrefix(at.name, "anonymous") {
			a.principal = a.anonymous()
		}

		dial := a.host.dialer().DialContext
		fromHost := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return dial(ctx, "tcp", addr)
		})
		for j := range a.conns {
			a.conns[j] = a.dial(target, fromHost)
		}

		a.http1 = &http.Transport{DialContext: dial, TLSClientConfig: a.tls}
		a.http2 = &http.Transport{DialContext: dial, TLSClientConfig: a.tls.Clone(), ForceAttemptHTTP2: true}
		attackers = append(attackers, a)
		wg.Go(func() { at.run(ctx, a) })
	}

	io.Copy(io.Discard, os.Stdin)
	stop()
	wg.Wait()
	for i, at := range selected {
		fmt.Fprintf(os.Stderr, "attack %-16s %v\n", at.name, &attackers[i].tally)
	}
	fmt.Fprintf(os.Stderr, "attackers used %v of CPU time\n", cpuTime(os.Getpid()))
}

func (at attack) run(ctx context.Context, a *attacker) {
	var wg sync.WaitGroup
	defer wg.Wait()

	limiter := rate.NewLimiter(rate.Limit(at.rate**scale), 1+int(at.rate/10))
	slots := make(chan struct{}, at.parallel)
	for i := 0; limiter.Wait(ctx) == nil; i++ {
		slots <- struct{}{}
		wg.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer func() { cancel(); <-slots }()
			defer time.AfterFunc(at.hold, cancel).Stop()
			if err := at.attempt(ctx, a, i); err != nil && err != held && ctx.Err() != nil {
				a.add(outcome("unanswered"))
			} else {
				a.add(err)
			}
		})
	}
}
