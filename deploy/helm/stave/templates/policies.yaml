{{- /* A single pod has no quorum to protect. Its budget would only block drains while the pod is not ready. */}}
{{- if gt (int .Values.replicas) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "stave.serverSelector" . | nindent 6 }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "stave.serverSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7401}, {port: 7601}]
      from:
        - podSelector:
            matchLabels: {{- include "stave.selector" . | nindent 14 }}
    {{- /* A rule without peers would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: 7401}, {port: 7501}, {port: 2181}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 7501}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
