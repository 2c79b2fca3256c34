{{- /* The rules that values.schema.json cannot explain. */}}
{{- $name := include "stave.fullname" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- $want := "a letter and at most 39 letters, digits or hyphens" }}
  {{- fail (printf "the full name is %q: want %s; change the release name, or set fullnameOverride" $name $want) }}
{{- end }}
{{- if and (hasKey .Values "enabled") (not .Values.enabled) }}
  {{- $step := printf "add 'condition: %s.enabled' to its dependency" .Chart.Name }}
  {{- fail (printf "enabled is false, but only a parent chart can omit this chart: %s" $step) }}
{{- end }}
{{- $replicas := int .Values.replicas }}
{{- if eq (mod $replicas 2) 0 }}
  {{- $fewer := sub $replicas 1 }}
  {{- $reason := printf "%d voters tolerate no more failures than %d" $replicas $fewer }}
  {{- fail (printf "replicas is %d: want %d or %d, because %s" $replicas $fewer (add1 $replicas) $reason) }}
{{- end }}
{{- with .Values.zookeeper }}
  {{- if and .jaasSecret (not .enabled) }}
    {{- fail "zookeeper.enabled is false: want true, because zookeeper.jaasSecret is set" }}
  {{- end }}
  {{- if and .enabled (not (or .tls .jaasSecret .allowAnonymous)) }}
    {{- fail "zookeeper.tls is false: set zookeeper.jaasSecret, or admit anyone with zookeeper.allowAnonymous" }}
  {{- end }}
  {{- if and .enabled .tls .allowAnonymous }}
    {{- fail "zookeeper.allowAnonymous is true: set zookeeper.tls to false, because TLS requires a certificate" }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.issuerRef (ne .Values.tls.source "cert-manager") }}
  {{- fail (printf "tls.source is %q: want cert-manager, because tls.issuerRef is set" .Values.tls.source) }}
{{- end }}
{{- if and .Values.backup.credentialsSecret (not .Values.backup.to) }}
  {{- fail "backup.to is empty: want s3://BUCKET/PREFIX, because backup.credentialsSecret is set" }}
{{- end }}
{{- if and .Values.monitoring.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.monitoring) }}
  {{- fail "networkPolicy.monitoring is empty: want a peer that selects Prometheus, because monitoring is enabled" }}
{{- end }}
