package kafka

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/maven"
	"github.com/stavedb/stave/test/interop/internal/secured"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

const brokers = 2

// With the settings in testdata, Kafka creates topics and keeps its sessions and records through failovers.
// Its znodes are writable only by its own identity.
func TestSecuredFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Kafka twice")
	}

	jars, err := maven.Resolve(t.Context(), "testdata/pom.xml")
	testkit.NoError(t, err)
	classPath, err := maven.Compile(t.Context(), jars, "testdata/Workload.java")
	testkit.NoError(t, err)
	for _, c := range []struct {
		mode  secured.Mode
		owner zk.ACL
	}{
		{secured.SASL, zk.ACL{Permissions: 31, Scheme: "sasl", ID: "kafka"}},
		{secured.TLS, zk.ACL{Permissions: 31, Scheme: "x509", ID: "CN=kafka"}},
	} {
		t.Run(string(c.mode), func(t *testing.T) {
			summary.Verdict(t, "Kafka with "+strings.ToUpper(string(c.mode))+" survives failovers")
			store := secured.Start(t, c.mode, "kafka")
			workload := startKafka(t, classPath, store)
			awaitRounds(t, workload)
			before := sessions(t, store)

			// The other nodes follow the leader, so that every broker has to authenticate again.
			leader, err := store.Leader(t.Context())
			testkit.NoError(t, err)
			for i := range store.Addrs() {
				store.Kill((leader + i) % len(store.Addrs()))
				awaitRounds(t, workload)
				testkit.NoError(t, store.Restart(t.Context()))
			}

			if after := sessions(t, store); after != before {
				t.Errorf("the sessions of the brokers changed from %x to %x", before, after)
			}

			last := rounds(t) - 1
			t.Logf("verified %d topics", last+1)
			wantOwner(t, store, fmt.Sprint("/brokers/topics/topic-", last), c.owner)
			if c.mode == secured.TLS {
				for id := range brokers {
					secured.WantTLS12(t, logFile(t, brokerName(id)))
				}
			}
		})
	}
}

func brokerName(id int) string { return fmt.Sprint("broker-", id) }

func logFile(t *testing.T, name string) string { return filepath.Join(t.ArtifactDir(), name+".log") }

// startKafka starts the brokers and the workload, and returns the workload's process.
func startKafka(t *testing.T, classPath maven.ClassPath, store *secured.Store) *testproc.Process {
	ports, err := testkit.Reserve(brokers)
	testkit.NoError(t, err)
	t.Cleanup(func() { _ = ports.Close() }) // the sockets carry no data

	java := func(name string, args ...string) *testproc.Process {
		args = slices.Concat(testproc.SmallJVM("384m"), []string{"-cp", classPath.String()}, args)
		p, err := testproc.Start(exec.Command("java", args...), logFile(t, name))
		testkit.NoError(t, err)
		t.Cleanup(p.Kill)
		return p
	}

	var started []*testproc.Process
	for id, addr := range ports.Addrs {
		dir := filepath.Join(t.ArtifactDir(), brokerName(id))
		testkit.NoError(t, os.WriteFile(dir+".properties", []byte(strings.Join([]string{
			fmt.Sprint("broker.id=", id), "listeners=PLAINTEXT://" + addr, "log.dirs=" + dir,
			"zookeeper.connect=" + store.Address, "auto.create.topics.enable=false", "log.cleaner.enable=false",
			store.Settings(t, "server.properties"),
		}, "\n")), 0o644))
		args := slices.Concat(store.JVMOptions, []string{"kafka.Kafka", dir + ".properties"})
		started = append(started, java(brokerName(id), args...))
	}

	for id, p := range started {
		await(t, p, func() error {
			if count(t, brokerName(id), fmt.Sprintf("[KafkaServer id=%d] started", id)) == 0 {
				return fmt.Errorf("%s has not started", brokerName(id))
			}
			return nil
		})
	}
	return java("workload", "Workload", strings.Join(ports.Addrs, ","), fmt.Sprint(brokers))
}

// count returns how often a message occurs in the log of a process.
func count(t *testing.T, name, message string) int {
	log, err := os.ReadFile(logFile(t, name))
	testkit.NoError(t, err)
	return strings.Count(string(log), message)
}

func rounds(t *testing.T) int { return count(t, "workload", "verified round") }

// awaitRounds waits for two rounds to finish, because the first may have started before the call.
func awaitRounds(t *testing.T, workload *testproc.Process) {
	t.Helper()
	want := rounds(t) + 2
	await(t, workload, func() error {
		if got := rounds(t); got < want {
			return fmt.Errorf("the workload has finished %d rounds, want %d", got, want)
		}
		return nil
	})
}

func await(t *testing.T, p *testproc.Process, ready func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	testkit.NoError(t, p.Await(ctx, ready))
}

// sessions returns the owner of each broker's ephemeral znode.
func sessions(t *testing.T, store *secured.Store) (owners [brokers]int64) {
	for id := range owners {
		var stat zk.Stat
		zk.Decode(read(t, store, zk.Exists(fmt.Sprint("/brokers/ids/", id), false)), &stat)
		owners[id] = stat.Owner
	}
	return owners
}

func wantOwner(t *testing.T, store *secured.Store, path string, owner zk.ACL) {
	var acl []zk.ACL
	zk.Decode(read(t, store, zk.GetACL(path)), &acl)
	if want := []zk.ACL{owner, {Permissions: 1, Scheme: "world", ID: "anyone"}}; !slices.Equal(acl, want) {
		t.Errorf("ACL of %s = %v, want %v", path, acl, want)
	}
	if f := store.Anonymous(t, 0, zk.SetData(path, nil, zk.Any)); f.Code != zk.NoAuth {
		t.Errorf("an unauthenticated write to %s returned code %d, want NoAuth", path, f.Code)
	}
}

func read(t *testing.T, store *secured.Store, r zk.Request) []byte {
	t.Helper()
	f := store.Anonymous(t, 0, zk.Sync(), r)
	if f.Code != 0 {
		t.Fatalf("request %d %q returned code %d", r.Op, r.Body, f.Code)
	}
	return f.Body
}
