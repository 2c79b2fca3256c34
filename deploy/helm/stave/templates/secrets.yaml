{{- if eq .Values.tls.source "helm" }}
{{- /* The CA is created once, and no pod mounts it. Every upgrade issues new certificates. */}}
{{- $ca := genCAWithKey (print "Stave CA of " .Release.Name) 3650 (genPrivateKey "ecdsa") }}
{{- with lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-ca") }}
  {{- $ca = buildCustomCert (get .data "tls.crt") (get .data "tls.key") }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "stave.metadata" (list . "-ca") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- range $suffix, $c := include "stave.certificates" . | fromYaml }}
{{- $cert := genSignedCertWithKey $c.name $c.ips $c.hosts (int $.Values.tls.days) $ca (genPrivateKey "ecdsa") }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "stave.metadata" (list $ $suffix) | nindent 2 }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $cert.Cert }}
  tls.key: {{ b64enc $cert.Key }}
{{- end }}
{{- end }}
