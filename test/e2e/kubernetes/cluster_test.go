// Package kubernetes runs the commands of the Kubernetes pages in docs against real pods. See run.sh.
package kubernetes

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var repository = flag.String("repository", "", "absolute path of the repository; set by run.sh")

// restoreSkip is how far revisions skip ahead in a restore, at least.
const restoreSkip = 1_000_000_000

// uninstall removes the release and waits for its servers. 'helm uninstall --wait' sometimes fails at once with
// "still exists".
const uninstall = "kubectl delete statefulset stave --cascade=foreground; helm uninstall stave\n"

// cluster is a release in its own namespace. It reports failures to the current step.
type cluster struct {
	*testing.T
	dir, namespace string
	env            []string
	runbooks       map[string]string
	ran            map[string]bool
	functions      string // the shell functions that the guide defines
	replicas       int

	lines        int               // how much of the writer's log has been read
	acknowledged map[string]uint64 // revisions by key
	restored     []uint64          // revisions of the backups that were restored
}

func newCluster(t *testing.T) *cluster {
	if *repository == "" {
		t.Skip("needs a cluster and images; run it with test/e2e/kubernetes/run.sh")
	}

	c := &cluster{
		T: t, dir: t.TempDir(), namespace: "stave-test-" + strings.ToLower(rand.Text()[:6]), replicas: 3,
		runbooks: map[string]string{}, ran: map[string]bool{}, acknowledged: map[string]uint64{},
	}
	c.env = append(os.Environ(), "REPOSITORY="+*repository, "KUBECONFIG="+filepath.Join(c.dir, "kubeconfig"),
		"HELM_NAMESPACE="+c.namespace)
	guide := c.sh(`cat "$REPOSITORY"/docs/*/kubernetes*.md`)
	for _, m := range regexp.MustCompile("(?s)runbook (\\w+) -->\n```sh\n(.*?)```").FindAllStringSubmatch(guide, -1) {
		c.runbooks[m[1]] = m[2]
	}

	if n := strings.Count(guide, "```sh"); n != len(c.runbooks) {
		t.Fatalf("the pages have %d blocks of commands, but %d runbook names", n, len(c.runbooks))
	}

	c.functions = regexp.MustCompile(`(?m)^\w+\(\) .*\n`).FindString(guide)
	// The copy of the chart differs only in its default image.
	c.sh(`cp -r "$REPOSITORY/deploy" .
		sed -i.old 's,repository: .*,repository: stave.test/stave,' deploy/helm/stave/values.yaml
		sed -i.old 's,^appVersion: .*,appVersion: "1",' deploy/helm/stave/Chart.yaml
		cd "$REPOSITORY"
		umask 077
		kubectl --kubeconfig "$STAVE_KUBECONFIG" config view --minify --flatten >"$KUBECONFIG"
		for image in bin/kubernetes/*.tar; do $STAVE_LOAD_IMAGE $image; done
		kubectl config set-context --current --namespace $HELM_NAMESPACE
		kubectl create namespace $HELM_NAMESPACE`)
	t.Cleanup(func() {
		c.T = t
		if t.Failed() {
			t.Log(c.try(`set +e; kubectl get pods,pvc,jobs; kubectl events | tail -n 20; kubectl logs probe --tail 5
				kubectl logs -l app.kubernetes.io/name=stave --all-containers --prefix --ignore-errors --tail 15`))
		}
		c.sh("kubectl delete namespace $HELM_NAMESPACE")
	})

	c.sh("kubectl label namespace $HELM_NAMESPACE pod-security.kubernetes.io/enforce=restricted")
	return c
}

// try runs a script and returns its standard output. The error includes its standard error.
func (c *cluster) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 11*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", c.functions+script)
	var stderr bytes.Buffer
	cmd.Dir = c.dir
	cmd.Env = c.env
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w\n%s%s", err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (c *cluster) sh(script string) string {
	c.Helper()
	out, err := c.try(script)
	if err != nil {
		c.Fatalf("%s: %v", script, err)
	}
	return out
}

// rejected runs a script that must fail for the given reason.
func (c *cluster) rejected(script, reason string) {
	c.Helper()
	if _, err := c.try(script); err == nil || !strings.Contains(err.Error(), reason) {
		c.Fatalf("%s: the error is %v, want %q", script, err, reason)
	}
}

// await repeats a script until it succeeds.
func (c *cluster) await(script string) string {
	c.Helper()
	for end := time.Now().Add(3 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
		if out, err := c.try(script); err == nil {
			return out
		}
	}
	return c.sh(script)
}

// runbook runs a block of the guide after the given variable assignments.
func (c *cluster) runbook(name string, variables ...string) string {
	c.Helper()
	if c.runbooks[name] == "" {
		c.Fatalf("the guide has no runbook %q", name)
	}
	c.ran[name] = true
	return c.sh(strings.Join(append(variables, c.runbooks[name]), "\n"))
}

// query decodes the output of a subcommand that runs in a server's container.
func (c *cluster) query(pod, subcommand string, into any) {
	c.Helper()
	out := c.sh(fmt.Sprintf("kubectl exec %s -- /stave %s -o json", pod, subcommand))
	if err := json.Unmarshal([]byte(out), into); err != nil {
		c.Fatalf("%s: %v: %.500s", subcommand, err, out)
	}
}

type level struct {
	Level int `json:"feature_level"`
}

type status struct {
	Cluster struct {
		level
		ID    string `json:"cluster_id"`
		Group string `json:"group_id"`
	}
	Members []struct {
		Member level
		Role   string
	}
}

// checkMembers checks that the pods are the only members, and are all healthy voters.
func (c *cluster) checkMembers() (s status) {
	c.Helper()
	c.sh("kubectl rollout status statefulset/stave --timeout 3m")
	c.query("stave-0", "cluster status --consistency linearizable", &s)
	for _, m := range s.Members {
		if m.Role != "MEMBER_ROLE_VOTER" {
			c.Fatalf("the members are %+v, want only voters", s.Members)
		}
	}

	if len(s.Members) != c.replicas {
		c.Fatalf("the members are %+v, want %d", s.Members, c.replicas)
	}

	// A follower may still have the previous address of a pod.
	c.await("kubectl exec stave-0 -- /stave health")
	return s
}

// checkWrites checks that the writer makes progress, and that every pod returns every acknowledged write.
func (c *cluster) checkWrites(outage bool) {
	c.Helper()
	c.await("before=$(kubectl logs probe --tail 1); sleep 0.2; " +
		`kubectl logs probe --tail 1 | grep ^acknowledged | grep -vxF "$before"`)
	lines := strings.Split(c.sh("kubectl logs probe"), "\n")
	var slowest time.Duration
	var failed []string
	for _, line := range lines[c.lines:] {
		var key string
		var revision uint64
		var took time.Duration
		_, err := fmt.Sscanf(line, "acknowledged %s %d %d", &key, &revision, &took)
		if err != nil {
			failed = append(failed, line)
			continue
		}
		c.acknowledged[key] = revision
		slowest = max(slowest, took)
	}

	c.lines = len(lines)
	if len(failed) > 0 && !outage {
		c.Errorf("%d writes failed; the first: %s", len(failed), failed[0])
	}

	for pod := range c.replicas {
		values := map[string]string{}
		for line := range strings.Lines(c.sh(fmt.Sprintf("kubectl exec stave-%d -- /stave kv list probe/", pod))) {
			f := strings.Fields(line)
			values[f[0]] = strings.Join(f[1:], " ")
		}

		for key, revision := range c.acknowledged {
			discarded := slices.ContainsFunc(c.restored, func(backup uint64) bool {
				return backup < revision && revision < backup+restoreSkip
			})
			if strings.Contains(values[key], key) == discarded {
				c.Fatalf("stave-%d has %q for %s of revision %d (discarded: %t)", pod, values[key], key, revision, discarded)
			}
		}
	}

	c.Logf("verified %d writes; in this step, %d failed and the slowest took %s", len(c.acknowledged), len(failed),
		slowest.Round(time.Millisecond))
}
