imagePullSecrets: [own, {name: both}]
nodeSelector: {disk: own, empty: ""}
tolerations: [{key: own}]
priorityClassName: own
commonLabels: {team: own}
commonAnnotations: {team: own}
networkPolicy: {enabled: true}
global:
  imagePullSecrets: [both, {name: parent}]
  nodeSelector: {disk: parent, pool: parent, empty: parent}
  tolerations: [{key: parent}]
  priorityClassName: parent
  labels: {team: parent, cost: parent, app.kubernetes.io/name: parent}
  annotations: {team: parent, cost: parent}
  podLabels: {team: parent, mesh: parent}
  podAnnotations: {team: parent, mesh: parent}
  # Parents leave values empty, and have values for other charts.
  storageClass: null
  image: {registry: null, tag: "16"}
  postgresql: {auth: {username: shop}}
