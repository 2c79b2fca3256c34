apiVersion: v1
kind: Service
metadata: {name: s3}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: fluss}
  ports: [{port: 9000}]
---
apiVersion: v1
kind: Pod
metadata:
  name: probe
  labels: {app.kubernetes.io/name: fluss} # admitted by the NetworkPolicy of values-fluss.yaml
  annotations: {kubectl.kubernetes.io/default-container: writer}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: writer
      image: stave.test/probe:1
      args: [write, "dns:///stave.$(NAMESPACE).svc:7401"]
      env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
      securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: app, mountPath: /certs}, {name: metrics, mountPath: /metrics}]
    - name: s3
      image: stave.test/probe:1
      args: [s3, backup-key]
      securityContext: *restricted
    - name: cli
      image: stave.test/stave:1
      args: [cert, copy, /admin, /admin, --follow]
      env: [{name: STAVE_ENDPOINTS, value: "dns:///stave:7401"}]
      securityContext: *restricted
      volumeMounts: [{name: app, mountPath: /certs}, {name: admin, mountPath: /admin}]
  volumes:
    - {name: app, secret: {secretName: stave-client-app}}
    - {name: admin, secret: {secretName: stave-client-admin}}
    - {name: metrics, secret: {secretName: stave-client-metrics, optional: true}}
