# A three-node cluster. See docs/guides/operations.md for how to create the certificates and what to
# customize. In-cluster clients use the endpoint dns:///stave.NAMESPACE.svc:7401.
apiVersion: v1
kind: Service
metadata:
  name: stave
  labels: {app.kubernetes.io/name: stave}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes have to find each other before they are ready
  selector: {app.kubernetes.io/name: stave}
  ports:
    - {name: api, port: 7401}
    - {name: http, port: 7501}
    - {name: raft, port: 7601}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: stave
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: stave}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: stave
  labels: {app.kubernetes.io/name: stave}
spec:
  serviceName: stave
  replicas: 3
  podManagementPolicy: Parallel # a node is ready once the cluster has a leader
  selector:
    matchLabels: {app.kubernetes.io/name: stave}
  template:
    metadata:
      labels: {app.kubernetes.io/name: stave}
    spec:
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: stave}
      containers:
        - name: stave
          image: stave:latest
          args:
            - server
            - --id=$(POD_NAME)
            - --data-dir=/var/lib/stave
            - --raft-addr=:7601
            - --api-addr=:7401
            - --http-addr=:7501
            - --advertise-raft=$(POD_NAME).stave.$(POD_NAMESPACE).svc:7601
            - --advertise-api=$(POD_NAME).stave.$(POD_NAMESPACE).svc:7401
            - --advertise-http=$(POD_NAME).stave.$(POD_NAMESPACE).svc:7501
            - --initial-cluster=stave-0=stave-0.stave.$(POD_NAMESPACE).svc:7601,stave-1=stave-1.stave.$(POD_NAMESPACE).svc:7601,stave-2=stave-2.stave.$(POD_NAMESPACE).svc:7601
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Set in the environment, so that 'kubectl exec stave-0 -- /stave cluster status' uses them too.
            - {name: STAVE_TLS_CA, value: /etc/stave/certs/ca.crt}
            - {name: STAVE_TLS_CERT, value: /etc/stave/certs/$(POD_NAME).crt}
            - {name: STAVE_TLS_KEY, value: /etc/stave/certs/$(POD_NAME).key}
          ports:
            - {name: api, containerPort: 7401}
            - {name: http, containerPort: 7501}
            - {name: raft, containerPort: 7601}
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/stave}
            - {name: certs, mountPath: /etc/stave/certs, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: stave-certs, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
