{{- if .Values.monitoring.enabled }}
{{- $secret := print (include "stave.fullname" .) "-client-metrics" }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "stave.metadata" (list . "" .Values.monitoring) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "stave.serverSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      honorLabels: true # keeps Stave's node label if the target has one too
      relabelings: [{action: replace, targetLabel: job, replacement: stave}] # the rules expect this job
      tlsConfig:
        serverName: {{ include "stave.service" . }} # Prometheus dials pod IPs, which no certificate contains
        ca: {secret: {name: {{ $secret }}, key: ca.crt}}
        cert: {secret: {name: {{ $secret }}, key: tls.crt}}
        keySecret: {name: {{ $secret }}, key: tls.key}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "stave.metadata" (list . "" .Values.monitoring) | nindent 2 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
