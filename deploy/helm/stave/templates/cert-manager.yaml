{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "stave.fullname" . }}
{{- if not .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "stave.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "stave.metadata" (list . "-ca") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  commonName: Stave CA of {{ $name }}
  isCA: true
  duration: 87600h
  # With a new key, nodes would reject each other until all certificates have been renewed.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "stave.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-ca}
{{- end }}
{{- range $suffix, $c := include "stave.certificates" . | fromYaml }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "stave.metadata" (list $ $suffix) | nindent 2 }}
spec:
  secretName: {{ $name }}{{ $suffix }}
  commonName: {{ quote $c.name }}
  duration: {{ mul $.Values.tls.days 24 }}h
  renewBefore: {{ mul $.Values.tls.days 12 }}h # before nodes start to warn, 14 days ahead
  privateKey: {algorithm: ECDSA, encoding: PKCS8, rotationPolicy: Always}
  issuerRef: {{ $.Values.tls.issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
  {{- if $c.hosts }}
  usages: [digital signature, server auth, client auth]
  dnsNames: {{- toYaml $c.hosts | nindent 4 }}
  ipAddresses: {{ toJson $c.ips }}
  {{- else }}
  usages: [digital signature, client auth]
  {{- end }}
{{- end }}
{{- end }}
