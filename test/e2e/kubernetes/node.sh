#!/usr/bin/env bash
# Usage: node.sh COMMAND...
#
# Runs a command next to a throwaway one-node Kubernetes cluster, and sets STAVE_KUBECONFIG and STAVE_LOAD_IMAGE
# for it. The command must load stave.test/probe:1, which also serves as the pause image.
#
# The cluster has its own namespaces, an in-memory overlay of the root file system, and children of the caller's
# cgroups. It cannot write to the host's sysctls.
set -Eeuo pipefail
export PATH=$PATH:/usr/sbin:/sbin
address=10.244.0.1

fail() {
	echo "$*; to use another cluster, see test/e2e/kubernetes/run.sh" >&2
	exit 1
}

await() {
	local end=$((SECONDS + 180))
	until "$@" >/var/log/await.log 2>&1; do
		((SECONDS < end)) || { echo "timed out: $*"; tail -n 10 /var/log/*.log; exit 1; }
		sleep 1
	done
}

daemon() { "$@" >"/var/log/$1.log" 2>&1 & }

# outside creates the cgroups, and removes them when the namespaces are gone.
outside() {
	[ "$(id -u)" = 0 ] || fail "creating a node requires root"
	[ -d /sys/fs/cgroup/memory ] || fail "creating a node requires cgroup v1"
	for tool in kubeadm kubelet kube-{apiserver,controller-manager,scheduler} kubectl etcd containerd ctr runc \
		dnsmasq ip unshare /usr/lib/cni/bridge; do
		command -v "$tool" >/dev/null || fail "$tool is not installed"
	done
	local unshare=(unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child)
	"${unshare[@]}" true || fail "cannot create namespaces"
	groups=() scratch=$(mktemp -d) child=
	trap cleanup EXIT
	while IFS=: read -r _ name path; do
		name=${name#name=}
		parent=/sys/fs/cgroup/${name:-unified}$path
		[ -d "$parent" ] || continue
		group=${parent%/}/stave-node-$$
		mkdir "$group" || fail "cannot create the cgroup $group"
		groups+=("$group")
		# By default, the whole cluster would get as much of a busy machine as one thread.
		[ ! -e "$group/cpu.shares" ] || echo 10240 >"$group/cpu.shares"
		if [ "$name" = cpuset ]; then
			for file in cpuset.{cpus,mems}; do cat "$parent/$file" >"$group/$file"; done
		fi
	done </proc/self/cgroup
	(
		for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs" || fail "cannot enter $group"; done
		STAVE_NODE_DIR=$scratch STAVE_NODE_CGROUPS=${groups[*]} exec "${unshare[@]}" bash "$0" "$@"
	) &
	child=$!
	local status=0
	wait $child || status=$?
	child=
	exit $status
}

cleanup() {
	[ -z "$child" ] || kill -KILL "$child" || true
	for group in "${groups[@]}"; do
		for _ in {1..100}; do
			find "$group" -depth -type d -delete 2>/dev/null && break
			sleep 0.2
		done
		[ ! -d "$group" ] || echo "cannot remove the cgroup $group" >&2
	done
	rmdir "$scratch"
}

isolate() {
	local dir=$STAVE_NODE_DIR work=$PWD
	mount -t tmpfs none "$dir"
	mkdir "$dir"/{upper,work,root}
	mount -t overlay overlay -o "lowerdir=/,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
	cd "$dir/root"
	for path in dev run var/lib var/log etc/kubernetes etc/cni; do
		mkdir -p $path
		mount -t tmpfs none $path
	done
	mkdir -p ".$work" dev/shm
	mount --bind -o ro "$work" ".$work"
	cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
	touch dev/kmsg

	mount -t proc none proc
	mount --bind -o ro proc/sys proc/sys
	mount --bind proc/sys/net proc/sys/net # belongs to the network namespace
	mount -o remount,bind,rw proc/sys/net
	# The kubelet insists on these values, so it reads them from stand-in files.
	for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
		kernel/keys/{root_maxkeys=1000000,root_maxbytes=25000000}; do
		echo "${setting#*=}" >"run/${setting##*/}"
		mount --bind "run/${setting##*/}" "proc/sys/${setting%=*}"
	done
	mount -t sysfs -o ro none sys
	mount -t tmpfs none sys/fs/cgroup
	for group in $STAVE_NODE_CGROUPS; do
		path=$(cut -d / -f 2-5 <<<"$group")
		mkdir "$path"
		mount --bind "$group" "$path"
	done
	mkdir run/host
	pivot_root . run/host
	umount -l /run/host
	mount --make-rshared /
	cd "$work"
	export TMPDIR=/tmp HOME=/run/home no_proxy='*' NO_PROXY='*'

	hostname node
	ip link set lo up
	ip link add cni0 address 02:00:00:00:00:01 type bridge
	ip address add $address/24 dev cni0
	ip address add 10.96.0.1/32 dev lo # the Service of the API server, because there is no kube-proxy
	ip link set cni0 up
	ip route add default dev cni0
}

control_plane() {
	local etc=/etc/kubernetes pki=/etc/kubernetes/pki
	local init=(--apiserver-advertise-address "$address" --kubernetes-version "$(kubeadm version -o short)")
	kubeadm init phase certs all "${init[@]}" >>/var/log/kubeadm.log
	kubeadm init phase kubeconfig all "${init[@]}" --apiserver-bind-port 443 >>/var/log/kubeadm.log
	export KUBECONFIG=$etc/super-admin.conf
	daemon etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379 \
		--advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380
	daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address --secure-port 443 \
		--service-cluster-ip-range 10.96.0.0/24 --client-ca-file $pki/ca.crt --authorization-mode Node,RBAC \
		--tls-cert-file $pki/apiserver.crt --tls-private-key-file $pki/apiserver.key \
		--service-account-issuer https://node --service-account-key-file $pki/sa.pub \
		--service-account-signing-key-file $pki/sa.key --kubelet-preferred-address-types InternalIP \
		--kubelet-client-certificate $pki/apiserver-kubelet-client.crt \
		--kubelet-client-key $pki/apiserver-kubelet-client.key
	await kubectl get --raw /readyz
	daemon kube-controller-manager --kubeconfig $KUBECONFIG --leader-elect=false --root-ca-file $pki/ca.crt
	daemon kube-scheduler --kubeconfig $KUBECONFIG --leader-elect=false
}

worker() {
	mkdir /etc/cni/net.d
	cat >/etc/cni/net.d/pods.conflist <<-END
		{"cniVersion": "1.0.0", "name": "pods", "plugins": [
		  {"type": "bridge", "bridge": "cni0",
		   "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
	END
	cat >/run/containerd.toml <<-END
		version = 2
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "stave.test/probe:1"
		restrict_oom_score_adj = true
		disable_apparmor = true
		cni.bin_dir = "/usr/lib/cni"
	END
	cat >/run/kubelet.yaml <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		authentication: {x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}}
		authorization: {mode: AlwaysAllow}
		clusterDNS: [$address]
		clusterDomain: cluster.local
		resolvConf: ""
		failSwapOn: false
		protectKernelDefaults: true
		makeIPTablesUtilChains: false
		oomScoreAdj: $(cat /proc/self/oom_score_adj)
		maxOpenFiles: $(ulimit -Hn)
		syncFrequency: 5s
	END
	daemon containerd --config /run/containerd.toml
	await ctr version
	daemon kubelet --config /run/kubelet.yaml --kubeconfig /etc/kubernetes/kubelet.conf --node-ip $address
	await kubectl wait node/node --for condition=Ready --timeout 5s
}

# volumes creates enough local volumes for one run. None is used twice.
volumes() {
	cat <<-END
		apiVersion: storage.k8s.io/v1
		kind: StorageClass
		metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
		provisioner: kubernetes.io/no-provisioner
	END
	for i in {1..80}; do
		mkdir -p "/var/lib/volumes/$i"
		cat <<-END
			---
			apiVersion: v1
			kind: PersistentVolume
			metadata: {name: local-$i}
			spec:
			  storageClassName: local
			  accessModes: [ReadWriteOnce]
			  capacity: {storage: 10Gi}
			  local: {path: /var/lib/volumes/$i}
			  nodeAffinity:
			    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}
		END
	done
}

# dns serves the names of headless Services and their pods.
dns() {
	local hosts='{{range .items}}
		{{$name := printf "%s.%s.svc.cluster.local" (index .metadata.labels "kubernetes.io/service-name")
			.metadata.namespace}}
		{{range .endpoints}}{{if .conditions.ready}}
			{{index .addresses 0}} {{$name}} {{with .hostname}}{{.}}.{{$name}}{{end}}
		{{end}}{{end}}{{end}}'
	daemon dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts=/run/hosts
	local server=$!
	while sleep 1; do
		kubectl get endpointslices -A --watch -o name | while read -r _; do
			while read -r -t 0.1 _; do :; done
			kubectl get endpointslices -A -o go-template="$hosts" >/run/hosts.new && mv /run/hosts{.new,}
			kill -HUP $server
		done || true
	done
}

[ -n "${STAVE_NODE_DIR:-}" ] && [ $$ = 1 ] || outside "$@"
trap 'fail "the machine rejected: $BASH_COMMAND"' ERR
isolate
trap - ERR
control_plane
worker
volumes | kubectl create -f - >/dev/null
daemon dns
STAVE_KUBECONFIG=$KUBECONFIG STAVE_LOAD_IMAGE='ctr -n k8s.io images import' "$@"
