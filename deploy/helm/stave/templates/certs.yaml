{{- /*
A Job issues the certificates, because a template that Argo CD renders cannot look up the existing CA. Its
permissions are hooks too, so they are deleted when it has succeeded.
*/}}
{{- if eq .Values.tls.source "helm" }}
{{- $name := include "stave.fullname" . }}
{{- $hook := include "stave.hook" "pre-install,pre-upgrade,pre-rollback" | fromYaml }}
{{- $beforeJob := dict "annotations" (dict "helm.sh/hook-weight" "-1") }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "stave.metadata" (list . "-certs" $hook $beforeJob) | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "stave.metadata" (list . "-certs" $hook $beforeJob) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
    resourceNames:
      - {{ $name }}-ca
      {{- range $suffix, $_ := include "stave.certificates" . | fromYaml }}
      - {{ $name }}{{ $suffix }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "stave.metadata" (list . "-certs" $hook $beforeJob) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-certs}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-certs, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "stave.metadata" (list . "-certs" $hook .Values.jobs) | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    metadata: {{- include "stave.podMetadata" (list . "certs" .Values.jobs) | nindent 6 }}
    spec:
      {{- include "stave.pod" . | nindent 6 }}
      restartPolicy: Never # keeps the log of a failed attempt
      serviceAccountName: {{ $name }}-certs
      containers:
        - name: stave
          {{- include "stave.smallContainer" . | nindent 10 }}
          args:
            - kubernetes
            - certs
            - {{ quote $name }}
            - --replicas={{ .Values.replicas }}
            - --services={{ include "stave.serviceNames" . }}
            - --clients={{ include "stave.clients" . }}
            - --days={{ .Values.tls.days }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {{ include "stave.apiMount" . }}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
        - {{ include "stave.apiVolume" . | nindent 10 | trim }}
{{- end }}
