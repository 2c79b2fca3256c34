package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const volumeBytes = 160 << 20

// rerunInMountNamespace runs the test in a process whose mounts disappear with it. It returns false in that process.
func rerunInMountNamespace(t *testing.T) bool {
	const marker = "KVSTORE_IN_MOUNT_NAMESPACE"
	if os.Getenv(marker) != "" {
		return false
	}
	if out, err := exec.Command("unshare", "-rm", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create a mount namespace: %v: %s", err, out)
	}

	cmd := exec.CommandContext(t.Context(), "unshare", "-rm", os.Args[0], "-test.timeout=5m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), marker+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return true
}

// tmpfsCluster is three machines in real time. Each has one small volume for its node and its rows.
type tmpfsCluster struct {
	t        *testing.T
	volumes  []string
	addr     string
	web      *http.Client
	operator *client.Client
}

func mountVolume(t *testing.T) string {
	dir := t.TempDir()
	testkit.NoError(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", volumeBytes)))
	t.Cleanup(func() { testkit.NoError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

func startOnTmpfs(t *testing.T) *tmpfsCluster {
	issuer := certs.Issue{Dir: t.TempDir(), ValidFor: 365 * 24 * time.Hour}
	testkit.NoError(t, issuer.CA())
	must(issuer.Client("admin"))

	addrs := testkit.Addrs(t, 3)
	apiAddrs := testkit.Addrs(t, 3)
	raftAddrs := testkit.Addrs(t, 3)
	peers := fmt.Sprintf("n0=%s,n1=%s,n2=%s", raftAddrs[0], raftAddrs[1], raftAddrs[2])
	c := &tmpfsCluster{t: t, addr: addrs[0], volumes: []string{mountVolume(t), mountVolume(t), mountVolume(t)}}

	var machines sync.WaitGroup
	t.Cleanup(machines.Wait)
	for i, volume := range c.volumes {
		node := fmt.Sprint("n", i)
		must(issuer.Node(node, []string{"127.0.0.1"}))
		args := []string{
			"-id", fmt.Sprint(i), "-dir", volume, "-certs-dir", filepath.Join(issuer.Dir, node),
			"-addr", addrs[i], "-api-addr", apiAddrs[i], "-peers", peers, "-retained-records", "5",
		}
		if i == 0 {
			testkit.NoError(t, os.MkdirAll(filepath.Join(volume, "node"), 0o700))
			testkit.NoError(t, stave.ApproveCreation(filepath.Join(volume, "node")))
		}
		machines.Go(func() {
			err := runWithFlags(t.Context(), args)
			if t.Context().Err() == nil {
				t.Errorf("machine %s has stopped: %v", node, err)
			}
		})
	}

	adminDir := filepath.Join(issuer.Dir, "admin")
	c.web = &http.Client{Transport: &http.Transport{TLSClientConfig: must(certs.Open(certs.InDir(adminDir))).Client()}}
	c.operator = must(client.New(apiAddrs, client.WithCertsDir(adminDir)))
	t.Cleanup(func() { testkit.NoError(t, c.operator.Close()) })
	return c
}

// call sends one request for a row, and returns the body of a successful response.
func (c *tmpfsCluster) call(method, row string, value []byte) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Second) // a machine retries a rejected row for much longer
	defer cancel()

	url := fmt.Sprintf("https://%s/rows/%s", c.addr, row)
	response, err := c.web.Do(must(http.NewRequestWithContext(ctx, method, url, bytes.NewReader(value))))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", response.Status, body)
	}
	return string(body), err
}

// await repeats a request until it succeeds.
func (c *tmpfsCluster) await(method, row string, value []byte) (body string) {
	c.t.Helper()
	testkit.AwaitNoError(c.t, method+" "+row, func() (err error) {
		body, err = c.call(method, row, value)
		return err
	})
	return body
}

func (c *tmpfsCluster) do(cmd catalog.Command) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), requestTimeout)
	defer cancel()

	if _, err := c.operator.Do(ctx, cmd); err != nil {
		c.t.Fatalf("%T: %v", cmd, err)
	}
}

// isNearlyFull reports whether a volume has little more free space than its reserve, which is a quarter.
func isNearlyFull(volume string) bool {
	var stat syscall.Statfs_t
	if err := syscall.Statfs(volume, &stat); err != nil {
		panic(err)
	}
	return stat.Bavail < stat.Blocks/3
}

// fill writes rows to a partition until one fails while a volume is nearly full.
func (c *tmpfsCluster) fill(partition string) {
	c.t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	value := []byte(strings.Repeat("v", maxValueBytes))
	for key := 0; time.Now().Before(deadline); key++ {
		_, err := c.call(http.MethodPut, fmt.Sprint(partition, "/", key), value)
		if err != nil && slices.ContainsFunc(c.volumes, isNearlyFull) {
			return
		}
	}
	c.t.Fatal("the rows have not filled the volumes")
}

// Without a reserve, the nodes cannot start another log segment, and then no leader can commit a drop.
func TestFaults_RowsFillVolumesOfNodes(t *testing.T) {
	if os.Getenv("STAVE_FAULTS") == "" {
		t.Skip("run it with 'make suite NAME=faults'")
	}
	if rerunInMountNamespace(t) {
		return
	}

	c := startOnTmpfs(t)
	c.await(http.MethodPut, "kept/first", []byte("value"))
	c.fill("large")

	for range 20 { // more than the log has preallocated
		c.do(catalog.PutKV{Key: "filler", Value: make([]byte, 512<<10)})
	}
	if got := c.await(http.MethodGet, "kept/first", nil); got != "value" {
		t.Errorf("the row is %q on full volumes, want %q", got, "value")
	}

	c.do(catalog.DropPartitions{Table: table, Specs: []catalog.PartitionSpec{{{Key: "part", Value: "large"}}}})
	c.do(catalog.Purge{Table: table})
	c.await(http.MethodPut, "kept/second", []byte("value"))
}
