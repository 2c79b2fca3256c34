package kubernetes

import (
	"flag"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

func TestRunbooks(t *testing.T) {
	var runbooks map[string]string
	ran := map[string]bool{}
	run := func(name string, release func(*cluster)) {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.ran = ran
			runbooks = c.runbooks
			release(c)
		})
	}
	run("OneReplica", (*cluster).oneReplica)
	run("ThreeReplicas", (*cluster).threeReplicas)

	isComplete := !t.Failed() && flag.Lookup("test.run").Value.String() == ""
	for name := range runbooks {
		if isComplete && !ran[name] {
			t.Errorf("no step runs the runbook %q", name)
		}
	}
}

type step struct {
	name   string
	run    func()
	outage bool // writes may fail
}

// runSteps starts the writer, and checks the members and the writes after each step. It stops at the first failure.
func (c *cluster) runSteps(steps []step) {
	c.sh(`kubectl create -f "$REPOSITORY/test/e2e/kubernetes/testdata/probe.yaml"
		kubectl wait pod/probe --for condition=Ready --timeout 3m`)
	id := c.checkMembers().Cluster.ID

	parent := c.T
	for _, step := range steps {
		passed := parent.Run(step.name, func(t *testing.T) {
			c.T = t
			step.run()
			if now := c.checkMembers().Cluster.ID; now != id {
				t.Errorf("the cluster ID changed from %s to %s", id, now)
			}
			c.checkWrites(step.outage)
		})
		if !passed {
			return
		}
	}
}

func (c *cluster) threeReplicas() {
	c.runbook("install")
	c.runSteps([]step{
		{"Access", c.access, false},
		{"AllVolumesLost", c.allVolumesLost, true}, // must precede the first upgrade
		{"Drill", c.drill, false},
		{"Restart", func() { c.runbook("restart") }, false},
		{"Eviction", c.eviction, false},
		{"LostVolume", c.lostVolume, false},
		{"Resize", c.resize, false},
		{"Renewal", c.renewal, false},
		{"NewCA", c.newCA, true},
		{"ZooKeeper", c.zooKeeper, false},
		{"Restore", c.restore, true},
		{"QuorumLoss", c.quorumLoss, true},
		{"FirstPodsLost", c.firstPodsLost, true},
		{"ReleaseLost", c.releaseLost, true},
		{"Upgrade", c.upgrade, false},
		{"Reinstall", c.reinstall, true},
	})
}

func (c *cluster) access() {
	c.sh("kubectl exec probe -c cli -- /stave access grant admin operator --certs-dir /admin")
	c.rejected("kubectl exec probe -c cli -- /stave access grant admin operator --certs-dir /certs", "AUTHORIZATION")
	c.sh("kubectl exec stave-0 -c renew-certs -- /stave cluster status --certs-dir /secrets/stave-1")
	c.rejected("kubectl exec stave-0 -- /stave cluster status --certs-dir /secrets/stave-1", "no such file")
}

func evict(pod string) string {
	return fmt.Sprintf(`echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' |
		kubectl create --raw /api/v1/namespaces/$HELM_NAMESPACE/pods/%[1]s/eviction -f -`, pod)
}

func (c *cluster) eviction() {
	const uid = "kubectl get pod stave-1 -o jsonpath={.metadata.uid}"
	before := c.sh(uid)
	c.sh("kubectl exec stave-0 -- /stave cluster transfer stave-1")
	c.await(evict("stave-1"))
	c.rejected(evict("stave-2"), "disruption budget")
	c.await(uid + " | grep -v " + before)
}

// loseVolumes gives pods empty volumes, and waits until the cluster has rejected them.
func (c *cluster) loseVolumes(pods ...string) {
	c.sh("kubectl delete pvc --wait=false data-" + strings.Join(pods, " data-"))
	c.sh("kubectl delete pod " + strings.Join(pods, " "))
	for _, pod := range pods {
		c.await("kubectl logs " + pod + " | grep 'is a member with directory'")
	}
}

func (c *cluster) lostVolume() {
	c.loseVolumes("stave-2")
	c.rejected(evict("stave-1"), "disruption budget")
	c.runbook("replace")
	c.checkMembers()

	// The first pod is special only in that the chart's Job uses its certificate.
	c.sh("kubectl exec stave-0 -- /stave cluster transfer stave-0")
	c.loseVolumes("stave-0")
	c.sh("kubectl exec stave-1 -- /stave replace stave-0")
}

// withoutRestart checks that f does not restart the pods that a shell word expands to.
func (c *cluster) withoutRestart(pods string, f func()) {
	containers := "kubectl get pod " + pods + " -o jsonpath='{..containerStatuses[*].containerID}' | grep ://"
	before := c.sh(containers)
	f()
	if after := c.sh(containers); after != before {
		c.Errorf("the containers changed from %s to %s", before, after)
	}
}

func (c *cluster) resizeTo(replicas int) {
	c.replicas = replicas
	c.runbook("resize", fmt.Sprint("REPLICAS=", replicas))
	c.checkMembers()
	c.checkWrites(false)
}

func (c *cluster) resize() {
	c.withoutRestart("stave-{0,1,2}", func() {
		c.sh(`kubectl get job -o jsonpath='{.items[0].spec.template.spec}' >old-job.json`)
		c.resizeTo(5)
		// The Job of a failed upgrade can start at any time.
		c.sh(`echo '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "late"}, "spec":' "$(cat old-job.json)}" |
			kubectl create -f -
			kubectl wait pod/late --for jsonpath={.status.phase}=Succeeded --timeout 3m
			kubectl delete pod/late`)
		c.checkMembers()
		c.sh("kubectl exec stave-0 -- /stave cluster transfer stave-4")
		c.resizeTo(3)
		c.resizeTo(5) // with the volumes of the removed members
		c.loseVolumes("stave-3")
		c.sh("kubectl exec stave-0 -- /stave replace stave-3")
		c.checkMembers()
		c.sh("helm rollback stave --wait --wait-for-jobs") // shrinks without the hook
		c.replicas = 3
	})
}

// renewal observes the certificates by scraping the pods with the PodMonitor's server name and principal.
func (c *cluster) renewal() {
	c.sh("change --set 'tls.clients={app,metrics}'")
	name := c.sh("helm template stave deploy/helm/stave --set monitoring.enabled=true | awk '/serverName:/ {print $2}'")
	c.withoutRestart("stave-{0,1,2}", func() {
		c.sh("change")
		for pod := range c.replicas {
			c.await(fmt.Sprintf(`ip=$(kubectl get pod stave-%d -o jsonpath={.status.podIP})
				kubectl exec probe -- /stave scrape $ip %s >metrics
				grep ^stave_raft_leading metrics
				kubectl get secret stave-node-%[1]d -o yaml | grep -F "tls.crt: $(head -n 1 metrics)"`, pod, name))
		}
	})
}

func (c *cluster) newCA() {
	const ca = `kubectl get secret stave-node-0 -o jsonpath='{.data.ca\.crt}'`
	before := c.sh(ca)
	c.runbook("ca")
	if c.sh(ca) == before {
		c.Error("the CA has not changed")
	}
}

func (c *cluster) zooKeeper() {
	const create = "kubectl exec probe -- /stave znode stave-1.stave "
	c.sh("change --set zookeeper.enabled=true")
	c.await(create + "tls")
	c.rejected(create+"plaintext", "zk: ")

	c.runbook("fluss")
	c.await(create + "plaintext")

	const module = "org.apache.zookeeper.server.auth.DigestLoginModule required"
	c.sh(`echo 'Server { ` + module + ` user_app="secret"; };' >jaas.conf`)
	c.runbook("sasl")
	const login = "kubectl exec probe -- /stave login stave-1.stave app "
	c.await(login + "secret")
	c.rejected(login+"wrong", "SASL")
	c.rejected(create+"plaintext", "-124") // SESSIONCLOSEDREQUIRESASLAUTH
}

const backupPrefix, backupOptions = "s3://backups/stave", "?endpoint=s3:9000&region=us-east-1&insecure=true"

func (c *cluster) restore() {
	c.sh(`printf 'AWS_ACCESS_KEY_ID=backup-key\nAWS_SECRET_ACCESS_KEY=secret\n' >s3.env`)
	c.runbook("backup", "BACKUPS='"+backupPrefix+backupOptions+"'")
	url, revision := c.lastBackup()
	c.runbook("restore", "BACKUP='"+url+"'")
	c.restored = append(c.restored, revision)
}

// lastBackup waits for a backup of the current Raft group, and then for a write that the backup lacks.
func (c *cluster) lastBackup() (url string, revision uint64) {
	c.Helper()
	row := c.await("kubectl exec stave-0 -- /stave snapshot list '" + backupPrefix + backupOptions + "' | grep " +
		c.checkMembers().Cluster.Group)
	var name, cluster, time string
	if _, err := fmt.Sscan(row, &name, &cluster, &time, &revision); err != nil {
		c.Fatalf("cannot parse %q: %v", row, err)
	}
	c.checkWrites(false)
	return backupPrefix + "/" + name + backupOptions, revision
}

func (c *cluster) quorumLoss() {
	// Only the leader is certain to have every acknowledged write.
	c.sh("kubectl exec stave-0 -- /stave cluster transfer stave-0")
	c.loseVolumes("stave-1", "stave-2")
	c.rejected("kubectl exec stave-0 -- /stave kv put key value --timeout 3s", "UNAVAILABLE")
	c.runbook("salvage", "SURVIVORS=(stave-0)")
	const volumes = "kubectl get pvc -o jsonpath='{.items[*].metadata.uid}'"
	before := c.sh(volumes + "; head -c 100 salvage.*/stave-0.stave >truncated.stave")
	for source, reason := range map[string]string{
		"":                "No such file",
		"truncated.stave": "truncated",
		backupPrefix + "/missing.stave" + backupOptions: "missing.stave",
	} {
		// An interactive shell continues after an error.
		c.rejected("set +eu +o pipefail; SOURCE='"+source+"'\n"+c.runbooks["recover"], reason)
		if c.sh(volumes) != before {
			c.Fatalf("the recovery deleted volumes, although its source %q is invalid", source)
		}
	}

	c.sh("kubectl delete statefulset,pvc -l app.kubernetes.io/instance=stave") // like an interrupted attempt
	c.runbook("recover", "ACCESS=--confirm-access SOURCE=$(echo salvage.*/stave-0.stave)")
	c.access()
}

// firstPodsLost recovers after the pods that bootstrap a cluster have lost their volumes.
func (c *cluster) firstPodsLost() {
	c.resizeTo(5)
	c.sh(`kubectl exec stave-0 -- /stave cluster transfer stave-4
		kubectl delete pvc --wait=false data-stave-{0,1,2}
		kubectl delete pod stave-{0,1,2}`)
	c.checkWaiting()
	c.runbook("salvage", "SURVIVORS=(stave-3 stave-4)")
	c.runbook("recover", "ACCESS=--confirm-access SOURCE=$(echo salvage.*/stave-4.stave)")
	c.access()
	c.checkWrites(true)
	c.resizeTo(3)
}

// releaseLost recovers from a backup after losing the release and every volume.
func (c *cluster) releaseLost() {
	c.sh("change --set backup.interval=1m")
	url, revision := c.lastBackup()
	c.sh("helm get values stave -o yaml >values.yaml")
	c.sh(uninstall)
	c.sh(`kubectl delete pvc -l app.kubernetes.io/instance=stave
		kubectl delete configmap,secret -l app.kubernetes.io/part-of=stave`)
	c.runbook("reinstall")
	c.runbook("salvage", "SURVIVORS=()")
	if restored := c.recoverFromBackup(url); restored < revision {
		c.Errorf("revision %d was restored, although the backup has %d", restored, revision)
	}
	c.access()
}

// chosenSource matches the most recent row in the comparison that 'stave recover' prints, and captures its revision.
var chosenSource = regexp.MustCompile(`(?m) \d+ +(\d+) +\S+ +true$`)

// recoverFromBackup returns the revision that was restored. The release may have a later backup than source.
func (c *cluster) recoverFromBackup(source string) uint64 {
	c.Helper()
	out := c.runbook("recover", "ACCESS=--confirm-access SOURCE='"+source+"'")
	row := chosenSource.FindStringSubmatch(out)
	if row == nil {
		c.Fatalf("the recovery did not name its source:\n%s", out)
	}

	revision, err := strconv.ParseUint(row[1], 10, 64)
	if err != nil {
		c.Fatal(err)
	}
	c.restored = append(c.restored, revision)
	return revision
}

func (c *cluster) upgrade() {
	old := c.checkMembers().Cluster.Level
	want := func(binaries, cluster int) {
		c.Helper()
		s := c.checkMembers()
		for _, m := range s.Members {
			if m.Member.Level != binaries || s.Cluster.Level != cluster {
				c.Fatalf("the status is %+v, want binaries of level %d in a cluster of level %d", s, binaries, cluster)
			}
		}
	}

	c.runbook("upgrade", "VERSION=2")
	want(old+1, old)
	c.runbook("upgrade", "VERSION=1")
	want(old, old)
	c.sh("helm rollback stave --wait --wait-for-jobs")
	want(old+1, old)
	c.runbook("finalize")
	want(old+1, old+1)
}

func (c *cluster) reinstall() {
	c.sh("helm get values stave -o yaml >values.yaml")
	c.sh(uninstall)
	c.sh(`helm install stave deploy/helm/stave -f values.yaml --wait --wait-for-jobs`)
}
