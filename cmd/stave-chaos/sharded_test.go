package main

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// sharded is a cluster of three examples/sharded processes.
type sharded struct {
	t           *testing.T
	binary, dir string
	raft, http  []string
	running     [3]*exec.Cmd
	written     map[string]string // acknowledged values by path
}

func (s *sharded) start(i int) {
	c := exec.Command(s.binary, "-id", fmt.Sprint(i), "-peers", strings.Join(s.raft, ","), "-addr",
		s.http[i], "-dir", s.dir)
	c.Stderr = s.t.Output()
	if err := c.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.running[i] = c
}

func (s *sharded) stop(i int, signal syscall.Signal) {
	_ = s.running[i].Process.Signal(signal)
	_ = s.running[i].Wait()
}

func (s *sharded) call(i int, method, path, body string, header ...string) (int, string) {
	req, _ := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.http[i]+path, strings.NewReader(body))
	req.Close = true
	if header != nil {
		req.Header.Set("Bucket", header[0])
	}
	res, err := (&http.Client{Timeout: time.Minute}).Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(text)
}

// awaitReady waits until process i serves requests.
func (s *sharded) awaitReady(i int) {
	testkit.AwaitState(s.t, "the process to start", func() (bool, string) {
		code, text := s.call(i, "GET", "/stave/readyz", "")
		return code == http.StatusOK, text
	})
}

// awaitSync waits until all replicas are in sync, so that any one process can fail safely. It
// returns the partitions.
func (s *sharded) awaitSync() []*pb.Partition {
	var list pb.ListPartitionsResponse
	testkit.AwaitState(s.t, "all replicas to be in sync", func() (bool, string) {
		_, text := s.call(0, "GET", "/stave/v1/tables/kv.items/partitions", "")
		if err := protojson.Unmarshal([]byte(text), &list); err != nil {
			return false, text
		}

		isBehind := func(b *pb.BucketState) bool { return len(b.GetIsr()) < 3 }
		for _, p := range list.GetPartitions() {
			if slices.ContainsFunc(p.GetAssignment().GetBuckets(), isBehind) {
				return false, text
			}
		}
		return true, text
	})
	return list.GetPartitions()
}

// check writes to every bucket in the partition for the given day, sending the requests to the
// process with index via. It then reads back everything written so far.
func (s *sharded) check(via int, day, when string) {
	s.t.Helper()
	for k := range 16 {
		path := fmt.Sprintf("/kv/%s/%d", day, k)
		if code, text := s.call(via, "PUT", path, when); code != http.StatusOK {
			s.t.Fatalf("%s: PUT %s failed with status %d: %s", when, path, code, text)
		}
		s.written[path] = when
	}

	for path, want := range s.written {
		if code, text := s.call(via, "GET", path, ""); code != http.StatusOK || text != want {
			s.t.Fatalf("%s: GET %s = status %d, body %s; want body %s", when, path, code, text, want)
		}
	}
}

// The sharded example keeps every acknowledged write through a rescale, a rolling restart, kill -9
// and a pause. Network partitions are covered by the test in examples/sharded.
func TestShardedExample(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	s := &sharded{
		t: t, binary: filepath.Join(t.TempDir(), "sharded"), dir: t.TempDir(), raft: testkit.Addrs(t, 3),
		http: testkit.Addrs(t, 3), written: map[string]string{},
	}

	if out, err := exec.Command("go", "build", "-o", s.binary, "../../examples/sharded").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	for i := range 3 {
		s.start(i)
		t.Cleanup(func() { s.stop(i, syscall.SIGKILL) })
	}

	for i := range 3 {
		s.awaitReady(i)
	}

	s.check(0, "monday", "at the start")
	if code, _ := s.call(1, "GET", "/kv/mistyped/k", ""); code != http.StatusNotFound {
		t.Errorf("GET of an unknown day returned status %d, want 404", code)
	}
	if code, text := s.call(1, "POST", "/stave/v1/tables/kv.items:rescale", `{"buckets":6}`); code != http.StatusOK {
		t.Fatalf("rescale failed with status %d: %s", code, text)
	}

	s.check(2, "monday", "after the rescale")
	s.check(0, "tuesday", "after the rescale")
	for i := range 3 {
		s.awaitSync()
		s.stop(i, syscall.SIGTERM)
		s.check((i+1)%3, fmt.Sprint("restart", i), "during a rolling restart")
		s.start(i)
		s.awaitReady(i)
		s.check(i, "monday", "after a restart")
	}

	leader := int(s.awaitSync()[0].GetAssignment().GetBuckets()[0].GetLeader()) // the leader of monday's first bucket
	s.stop(leader, syscall.SIGKILL)
	s.check((leader+1)%3, "monday", "after kill -9")
	s.start(leader)
	s.awaitReady(leader)

	// A request waits in the socket of a paused leader. When the leader resumes, it does not know
	// yet that it has been replaced.
	monday := s.awaitSync()[0]
	leader = int(monday.GetAssignment().GetBuckets()[0].GetLeader())
	_ = s.running[leader].Process.Signal(syscall.SIGSTOP)
	req := routing.Request{Bucket: routing.TableBucket{
		Table: catalog.TableID(monday.GetTableId()), Partition: catalog.PartitionID(monday.GetPartitionId()),
	}, Count: 4}

	testkit.AwaitState(t, "the paused process to stop responding", func() (bool, string) {
		// The request times out.
		_, err := (&http.Client{Timeout: 200 * time.Millisecond}).Get("http://" + s.http[leader] + "/stave/livez")
		return err != nil, "still responding"
	})

	late := make(chan int)
	go func() {
		code, _ := s.call(leader, "PUT", "/bucket/kv/monday/late", "", req.String())
		late <- code
	}()

	s.check((leader+1)%3, "monday", "during a pause")
	_ = s.running[leader].Process.Signal(syscall.SIGCONT)
	if code := <-late; code != http.StatusMisdirectedRequest {
		t.Errorf("the replaced leader returned unexpected status %d for a write", code)
	}
}
