# See docs/guides/kubernetes.md.

# FULLNAME, the prefix of all names, is RELEASE-stave, or RELEASE if the release's name contains "stave".
# Set these before the installation: other names select other volumes, and so another cluster.
nameOverride: "" # replaces "stave"
fullnameOverride: ""

# The number of voters: 1, 3, 5 or 7, which tolerate 0, 1, 2 or 3 failures.
# Change it with 'helm upgrade', not with 'kubectl scale'.
replicas: 3

image:
  repository: ghcr.io/stavedb/stave
  registry: "" # replaces the registry of the repository, for example with a mirror
  tag: "" # defaults to the chart's appVersion
  pullPolicy: "" # defaults to IfNotPresent
imagePullSecrets: [] # NAME or {name: NAME}

# The quota of the state is derived from the memory limit. With 1Gi, it is 122 MiB.
resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}

# Kubernetes does not allow changing these after the installation.
storage:
  size: 10Gi
  className: "" # defaults to the cluster's default class; "-" selects volumes without a class

tls:
  # What creates the Secrets FULLNAME-node-0, FULLNAME-node-1, ... and FULLNAME-client-NAME: helm (a hook of this
  # chart), cert-manager, or external (you do). Each has ca.crt, tls.crt and tls.key. A node needs the names that
  # 'stave cert node POD POD.FULLNAME.NAMESPACE.svc FULLNAME.NAMESPACE.svc' gives it.
  source: helm
  days: 365
  # For cert-manager, an issuer that serves only this cluster and fills in ca.crt. By default, the chart creates one.
  issuerRef: {}
  # The principals that get a certificate, in addition to the operator "admin".
  clients: []
clusterDomain: "" # defaults to cluster.local

zookeeper:
  enabled: false # serves port 2181
  tls: true # clients need a certificate of the cluster's CA; see tls.clients
  jaasSecret: "" # a Secret whose key jaas.conf lists the SASL users
  allowAnonymous: false # admits clients with neither a certificate nor a password

backup:
  to: "" # s3://BUCKET/PREFIX
  interval: 1h
  retention: 720h
  credentialsSecret: "" # a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY

# A PodMonitor and the alerting rules, for the Prometheus Operator.
monitoring:
  enabled: false
  rules: true # the rules cover all clusters, so one release per Prometheus needs them
  labels: {} # the labels by which your Prometheus selects these objects

# Admits only the release's own pods, and the NetworkPolicy peers that are listed here.
networkPolicy:
  enabled: false
  clients: [] # to the gRPC, HTTP and ZooKeeper ports
  monitoring: [] # to the HTTP port

# Whether an even spread is required, preferred or ignored. Pods share a node or zone if there are too few.
spread:
  nodes: required
  zones: preferred
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: "" # an existing account for the servers; by default, the chart creates one
# The image runs as user 65532, and fsGroup defaults to that ID. On OpenShift, which assigns both, it has no default.
# 'helm template' detects OpenShift only with '--api-versions security.openshift.io/v1'.
podSecurityContext:
  runAsNonRoot: true
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# For every rendered object and pod. No value replaces a label or annotation that the chart sets.
commonLabels: {}
commonAnnotations: {}
# For the servers.
statefulSet: {labels: {}, annotations: {}}
podLabels: {}
podAnnotations: {}
# For the Jobs that issue certificates and change the members.
jobs: {labels: {}, annotations: {}, podLabels: {}, podAnnotations: {}}

# Further flags and environment variables of 'stave server'.
extraArgs: []
extraEnv: []

# How long a pod that is being stopped keeps running while the quorum needs it. It then stops anyway. 0 does not wait.
stopWaitSeconds: 60

# Runs the pods without servers, so that their volumes can be read.
maintenance: false
# Keeps a new cluster closed to clients until a snapshot is restored, and uses the snapshot's permissions.
awaitRestore: false

# The values that a parent chart shares with its subcharts. A value above takes precedence over a global one, and
# the first global one over the second. Maps are merged by key, and lists are joined. Other keys are left to other
# charts.
#
#   image.registry       imageRegistry, image.registry
#   image.pullPolicy     imagePullPolicy, image.pullPolicy
#   imagePullSecrets     imagePullSecrets, image.pullSecrets
#   storage.className    storageClass, defaultStorageClass
#   commonLabels         commonLabels, labels
#   commonAnnotations    commonAnnotations, annotations
#   the same name        clusterDomain, nodeSelector, tolerations, priorityClassName, podLabels, podAnnotations
#
# The global podLabels and podAnnotations also apply to the Jobs. compatibility.openshift.adaptSecurityContext
# (auto, force or disabled) overrides the detection of OpenShift.
global: {}
