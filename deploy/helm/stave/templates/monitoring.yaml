{{- define "stave.monitoringMetadata" -}}
{{ include "stave.metadata" (list . "") | fromYaml | merge (deepCopy (pick .Values.monitoring "labels")) | toYaml }}
{{- end }}

{{- if .Values.monitoring.enabled }}
{{- $secret := print .Release.Name "-client-metrics" }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "stave.monitoringMetadata" . | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/name # the rules expect job="stave"
  selector:
    matchLabels: {{- include "stave.serverLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      honorLabels: true # keeps Stave's node label if the target has one too
      tlsConfig:
        serverName: {{ include "stave.service" . }} # Prometheus dials pod IPs, which no certificate contains
        ca: {secret: {name: {{ $secret }}, key: ca.crt}}
        cert: {secret: {name: {{ $secret }}, key: tls.crt}}
        keySecret: {name: {{ $secret }}, key: tls.key}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "stave.monitoringMetadata" . | nindent 2 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
