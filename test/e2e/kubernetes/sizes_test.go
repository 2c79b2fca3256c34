package kubernetes

import "strings"

// oneReplica starts with a single pod, and passes through every size.
func (c *cluster) oneReplica() {
	c.replicas = 1
	if notes := c.runbook("trial"); !strings.Contains(notes, "tolerates no failure") {
		c.Errorf("the installation did not warn of its size:\n%s", notes)
	}

	c.runSteps([]step{
		{"Grow", c.grow, false},
		{"FounderLost", c.founderLost, false},
		{"Shrink", c.shrink, false},
		{"Drain", c.drain, true},
		{"Rollback", c.rollBackGrowth, true},
		{"LostVolume", c.onlyVolumeLost, true},
		{"Upgrade", c.upgrade, true},
		{"Largest", c.largest, false},
	})
}

func (c *cluster) grow() {
	c.checkWrites(false) // some keys are on one volume only
	c.withoutRestart("stave-0", func() { c.runbook("grow") })
	c.replicas = 3
}

// founderLost loses the volume that created the cluster. Its pod must find the members that were added later.
func (c *cluster) founderLost() {
	c.loseVolumes("stave-0")
	c.rejected(evict("stave-1"), "disruption budget")
	c.sh("kubectl exec stave-1 -- /stave replace stave-0")
}

func (c *cluster) shrink() {
	c.sh("kubectl exec stave-0 -- /stave cluster transfer stave-2")
	c.withoutRestart("stave-0", func() { c.resizeTo(1) })
}

func (c *cluster) drain() {
	const uid = "kubectl get pod stave-0 -o jsonpath={.metadata.uid}"
	before := c.sh(uid)
	c.sh(evict("stave-0"))
	c.await(uid + " | grep -v " + before)
	c.sh("kubectl wait pod/stave-0 --for condition=Ready --timeout 3m")
}

// rollBackGrowth stops two of three voters by mistake, and follows the guide's advice.
func (c *cluster) rollBackGrowth() {
	c.resizeTo(3) // with the volumes of the removed members
	c.sh("helm rollback stave; kubectl wait pod/stave-{1,2} --for delete --timeout 3m")

	// If the pods are slow to stop, the release's Job removes their nodes first. Only then may a read succeed.
	const read = "kubectl exec stave-0 -- /stave kv get probe/0 --timeout 3s"
	if _, err := c.try(read); err == nil {
		c.replicas = 1
		c.checkMembers()
		c.replicas = 3
	} else {
		c.rejected(read, "UNAVAILABLE")
	}

	c.runbook("resize", "REPLICAS=3")
	c.checkMembers()
	c.checkWrites(true)
	c.resizeTo(1)
}

func (c *cluster) onlyVolumeLost() {
	c.sh("kubectl exec stave-0 -- /stave snapshot save - >backup.stave")
	c.checkWrites(false)

	c.sh("kubectl delete pvc --wait=false data-stave-0; kubectl delete pod stave-0")
	c.checkWaiting()
	c.sh(evict("stave-0")) // a pod that is not ready must not block a drain either

	c.runbook("salvage", "SURVIVORS=()")
	c.recoverFromBackup("backup.stave")
	c.access()
}

func (c *cluster) largest() {
	c.withoutRestart("stave-0", func() {
		c.resizeTo(5)
		c.resizeTo(7)
		c.resizeTo(1)
	})
}
