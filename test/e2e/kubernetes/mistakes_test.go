package kubernetes

import (
	"fmt"
	"strings"
)

// checkWaiting checks that the initial members have found each other empty, and have not created a cluster.
func (c *cluster) checkWaiting() {
	c.Helper()
	for pod := range min(c.replicas, 3) {
		c.await(fmt.Sprintf("kubectl logs stave-%d | grep 'reattach its disks'", pod))
	}
	c.sh("kubectl logs stave-0 -c record-creation | grep 'already created'")
	c.rejected("kubectl exec probe -c cli -- /stave access grant app operator --certs-dir /certs --timeout 3s",
		"UNAVAILABLE")
}

// allVolumesLost detaches all volumes, deploys the release again in every way, and reattaches the volumes.
func (c *cluster) allVolumesLost() {
	const ca = `kubectl get secret stave-node-0 -o jsonpath='{.data.ca\.crt}'`
	originalCA := c.sh(ca)
	volumes := strings.Fields(c.sh("kubectl get pvc data-stave-{0,1,2} -o jsonpath='{.items[*].spec.volumeName}'"))
	policy := c.sh("kubectl get pv " + volumes[0] + " -o jsonpath={.spec.persistentVolumeReclaimPolicy}")
	c.setReclaimPolicy(volumes, "Retain")

	c.sh("kubectl delete pvc --wait=false data-stave-{0,1,2}; kubectl delete pod stave-{0,1,2}")
	c.checkWaiting()

	const release = "stave deploy/helm/stave --set 'tls.clients={app}'"
	for _, deploy := range []string{
		"helm upgrade " + release + "; helm rollback stave 1; kubectl delete pod stave-0",
		uninstall + "helm install " + release,
		// Like Argo CD, this renders an installation without access to the cluster.
		uninstall + "helm template " + release + ` | tee rendered.yaml | kubectl apply -f -
			kubectl wait job/stave-certs --for condition=Complete --timeout 3m`,
	} {
		c.sh(deploy)
		c.checkWaiting()
		if c.sh(ca) != originalCA {
			c.Fatalf("%s: the CA has changed", deploy)
		}
	}

	c.sh("kubectl delete -f rendered.yaml --cascade=foreground; kubectl delete pvc data-stave-{0,1,2}")
	for pod, volume := range volumes {
		c.sh(fmt.Sprintf(`kubectl patch pv %s -p '{"spec": {"claimRef": {"name": "data-stave-%d", "uid": null}}}'`,
			volume, pod))
	}
	c.sh("helm install " + release + " --wait --wait-for-jobs")
	c.setReclaimPolicy(volumes, policy)
	c.access()
}

func (c *cluster) setReclaimPolicy(volumes []string, policy string) {
	for _, volume := range volumes {
		c.sh(fmt.Sprintf(`kubectl patch pv %s -p '{"spec": {"persistentVolumeReclaimPolicy": %q}}'`, volume, policy))
	}
}

// drill starts a clone of the namespace by mistake, and then rehearses a restore from the clone's volumes.
func (c *cluster) drill() {
	originalID := c.checkMembers().Cluster.ID
	c.sh("kubectl exec stave-0 -- /stave kv put drill original")

	clone := c.clone()
	for pod := range c.replicas {
		clone.await(fmt.Sprintf("kubectl logs stave-%d | grep -e --moved-from", pod))
	}
	c.checkMembers()
	c.runbook("restart")
	c.checkMembers()

	clone.runbook("salvage", "SURVIVORS=(stave-0)")
	clone.sh(uninstall) // three releases request more than two CPUs
	clone.runbook("drill", "SOURCE=$(echo salvage.*/stave-0.stave)")
	const inCopy = "kubectl exec drill-stave-0 -- /stave "
	clone.await(inCopy + "kv get drill | grep original")
	clone.sh(inCopy + "kv put drill copy")
	var copied status
	clone.query("drill-stave-0", "cluster status", &copied)
	if id := copied.Cluster.ID; id == "" || id == originalID {
		c.Errorf("the copy has the ID %q, want another than the original's %s", id, originalID)
	}

	clone.runbook("discard")
	c.sh("kubectl exec stave-0 -- /stave kv get drill | grep original")
}

// clone starts a release in another namespace, with copies of the CA and the volumes. The original accepts the
// certificates of its nodes.
func (c *cluster) clone() *cluster {
	clone := newCluster(c.T)
	clone.ran = c.ran
	clone.sh("kubectl -n " + c.namespace + ` get secret stave-ca -o yaml | grep -v ' namespace:' | kubectl create -f -
		helm install stave deploy/helm/stave --set maintenance=true --wait`)

	for i := range c.replicas {
		pod := fmt.Sprint("stave-", i)
		c.mountVolume(pod)
		clone.mountVolume(pod)
		clone.await("kubectl -n " + c.namespace + " exec " + pod + " -c volume -- /stave pack /data >volume.zip")
		clone.sh("kubectl exec -i " + pod + " -c volume -- /stave unpack /data <volume.zip")
	}

	clone.sh(`kubectl delete statefulset stave --cascade=foreground
		helm upgrade stave deploy/helm/stave --set maintenance=false`)
	return clone
}

// mountVolume adds the container "volume" to a pod. It runs the probe's image, and has the data directory at /data.
func (c *cluster) mountVolume(pod string) {
	c.sh(`echo '{"volumeMounts": [{"name": "data", "mountPath": "/data"}]}' >mount.json
		kubectl debug ` + pod + ` -c volume --image stave.test/probe:1 --profile restricted --custom mount.json`)
	c.await("kubectl get pod " + pod + " -o jsonpath='{.status.ephemeralContainerStatuses[0].state}' | grep running")
}
