{{- $name := include "stave.fullname" . }}
{{- if not .Values.serviceAccountName }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
automountServiceAccountToken: false
---
{{- end }}
# For the init container record-creation. The ConfigMap is immutable, so a pod cannot change it later.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get, create, patch], resourceNames: [{{ $name }}-created]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "stave.serviceAccount" . }}, namespace: {{ quote .Release.Namespace }}}
