replicas: 5
image: {repository: example.com/stave, tag: "1.10", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
storage: {size: 20Gi, className: "1"}
tls: {days: 30, clients: [app, admin, "007", "no"]}
clusterDomain: example.internal
zookeeper: {enabled: true, jaasSecret: users}
backup: {to: "s3://backups/stave?endpoint=s3:9000&region=local", credentialsSecret: s3}
monitoring: {enabled: true, labels: {release: prometheus}}
networkPolicy:
  enabled: true
  clients: [{podSelector: {}}]
  monitoring: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
spread: {nodes: ignored, zones: required}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: database}}}
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
priorityClassName: high
serviceAccountName: backups
commonLabels: {team: storage, app.kubernetes.io/name: ignored}
commonAnnotations: {team: storage}
statefulSet: {labels: {owner: set}, annotations: {owner: set}}
podLabels: {owner: server, app.kubernetes.io/component: ignored}
podAnnotations: {owner: server}
jobs: {labels: {owner: job}, annotations: {owner: job}, podLabels: {owner: task}, podAnnotations: {owner: task}}
extraArgs: [--audit-log=-]
extraEnv: [{name: STAVE_LOG_LEVEL, value: debug}]
awaitRestore: true
