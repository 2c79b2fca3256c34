package flink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
)

// sessionConfig is Flink's config.yaml. It sets the memory sizes that Flink's scripts would
// normally derive. The timeouts can be long, because refused connections reveal that a TaskManager
// was killed. Serialized operators are always offloaded to files, where a test can search them.
const sessionConfig = `
jobmanager.rpc.address: 127.0.0.1
jobmanager.rpc.port: %s
jobmanager.bind-host: 127.0.0.1
rest.address: 127.0.0.1
rest.bind-address: 127.0.0.1
rest.port: %s
taskmanager.host: 127.0.0.1
taskmanager.bind-host: 127.0.0.1
taskmanager.numberOfTaskSlots: 5
taskmanager.cpu.cores: 1
taskmanager.memory.task.heap.size: 512m
taskmanager.memory.task.off-heap.size: 0m
taskmanager.memory.framework.heap.size: 128m
taskmanager.memory.framework.off-heap.size: 128m
taskmanager.memory.managed.size: 16m
taskmanager.memory.network.min: 64m
taskmanager.memory.network.max: 64m
taskmanager.memory.jvm-metaspace.size: 256m
taskmanager.memory.jvm-overhead.min: 192m
taskmanager.memory.jvm-overhead.max: 192m
blob.offload.minsize: 0
heartbeat.interval: 1s
heartbeat.timeout: 2min
pekko.ask.timeout: 2min
client.timeout: 5min
restart-strategy.type: fixed-delay
restart-strategy.fixed-delay.attempts: 10000
execution.checkpointing.dir: file://%s
`

// session is a Flink session cluster with one TaskManager. The example is not on its class path.
type session struct {
	example                 *flinkjob.Example
	dir, rest               string
	jobManager, taskManager *testproc.Process
	job                     string // the ID of the job that was submitted last
}

func startSession(ctx context.Context, t *testing.T, example *flinkjob.Example) *session {
	addrs := testkit.Addrs(t, 2)
	s := &session{example: example, dir: filepath.Join(example.Dir, "flink"), rest: "http://" + addrs[1]}
	_, rpcPort, _ := net.SplitHostPort(addrs[0])
	_, restPort, _ := net.SplitHostPort(addrs[1])
	testkit.NoError(t, os.Mkdir(s.dir, 0o755))
	config := fmt.Appendf(nil, sessionConfig, rpcPort, restPort, filepath.Join(s.dir, "checkpoints"))
	testkit.NoError(t, os.WriteFile(filepath.Join(s.dir, "config.yaml"), config, 0o644))

	var err error
	s.jobManager, err = s.start(ctx, "jobmanager", "entrypoint.StandaloneSessionClusterEntrypoint")
	testkit.NoError(t, err)
	t.Cleanup(s.jobManager.Kill)

	testkit.NoError(t, s.jobManager.Await(ctx, func() error { return s.get(ctx, "/overview", nil) }))
	testkit.NoError(t, s.startTaskManager(ctx))
	t.Cleanup(func() { s.taskManager.Kill() })
	return s
}

func (s *session) start(ctx context.Context, name, class string) (*testproc.Process, error) {
	cmd := s.example.Java(ctx, s.example.Flink, "org.apache.flink.runtime."+class, "--configDir", s.dir)
	return testproc.Start(cmd, s.example.Log(name))
}

func (s *session) startTaskManager(ctx context.Context) error {
	p, err := s.start(ctx, "taskmanager", "taskexecutor.TaskManagerRunner")
	if err == nil {
		s.taskManager = p
	}
	return err
}

func (s *session) get(ctx context.Context, path string, out any) error {
	return flinkjob.Call(ctx, http.DefaultClient, http.MethodGet, s.rest+path, "", out)
}

// cli runs the flink command, matches the pattern against the output, and returns the first capture
// group.
func (s *session) cli(ctx context.Context, pattern string, args ...string) (string, error) {
	cmd := s.example.Java(ctx, s.example.Flink, append([]string{"org.apache.flink.client.cli.CliFrontend"}, args...)...)
	cmd.Env = append(os.Environ(), "FLINK_CONF_DIR="+s.dir)
	out, err := cmd.CombinedOutput()
	match := regexp.MustCompile(pattern).FindSubmatch(out)
	if err != nil || match == nil {
		return "", errors.Join(err, fmt.Errorf("flink %s did not print %q:\n%s", args[0], pattern, out))
	}
	return string(match[1]), nil
}

// submit submits the example's jar. The options are passed to "flink run", and the flags are passed
// to the job.
func (s *session) submit(ctx context.Context, options, flags []string) error {
	args, err := s.example.Args(ctx, "run", flags...)
	if err != nil {
		return err
	}
	s.job, err = s.cli(ctx, `submitted with JobID (\w+)`,
		slices.Concat([]string{"run", "--detached"}, options, []string{s.example.Jar}, args)...)
	return err
}

// stop stops the job, and returns the path of its savepoint.
func (s *session) stop(ctx context.Context) (string, error) {
	return s.cli(ctx, `Savepoint completed. Path: (\S+)`,
		"stop", "--savepointPath", "file://"+filepath.Join(s.dir, "savepoints"), s.job)
}

// checkWriters checks that the job's writer runs at the given parallelism.
func (s *session) checkWriters(ctx context.Context, want int) error {
	var job struct {
		Vertices []struct {
			Name        string `json:"name"`
			Parallelism int    `json:"parallelism"`
		} `json:"vertices"`
	}

	if err := s.get(ctx, "/jobs/"+s.job, &job); err != nil {
		return err
	}

	for _, v := range job.Vertices {
		// A vertex is a chain of operators, such as "Map -> Writer : orders".
		if strings.Contains("-> "+v.Name, "-> Writer") && v.Parallelism == want {
			return nil
		}
	}
	return fmt.Errorf("the job has no writer with parallelism %d: %v", want, job.Vertices)
}

type checkpointCounts struct {
	Completed int `json:"completed"`
	Restored  int `json:"restored"`
}

func (s *session) checkpoints(ctx context.Context) (checkpointCounts, error) {
	var stats struct {
		Counts checkpointCounts `json:"counts"`
	}
	err := s.get(ctx, "/jobs/"+s.job+"/checkpoints", &stats)
	return stats.Counts, err
}

// awaitCheckpoint waits until another checkpoint has completed.
func (s *session) awaitCheckpoint(ctx context.Context) error {
	before, err := s.checkpoints(ctx)
	if err != nil {
		return err
	}
	return s.jobManager.Await(ctx, func() error {
		now, err := s.checkpoints(ctx)
		if err == nil && now.Completed == before.Completed {
			return fmt.Errorf("the job has completed only %d checkpoints", now.Completed)
		}
		return err
	})
}
