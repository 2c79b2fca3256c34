{{/*
The values that a parent chart can also set in 'global'. Templates read them only from here. The chart's own value
takes precedence over a global one, and that over the default. Maps are merged by key, and lists are joined.
*/}}
{{- define "stave.inherited" -}}
{{- $own := .Values }}
{{- $global := $own.global | default dict }}
{{- $globalImage := dict }}
{{- if kindIs "map" $global.image }}{{/* some parents name their own image here */}}
  {{- $globalImage = $global.image }}
{{- end }}

{{- $secrets := list }}
{{- range list $own.imagePullSecrets $global.imagePullSecrets $globalImage.pullSecrets }}
  {{- range . }}
    {{- $secret := kindIs "string" . | ternary (dict "name" .) . }}
    {{- $secrets = append $secrets $secret }}
  {{- end }}
{{- end -}}

registry: {{ coalesce $own.image.registry $global.imageRegistry $globalImage.registry | toJson }}
pullPolicy: {{ coalesce $own.image.pullPolicy $global.imagePullPolicy $globalImage.pullPolicy "IfNotPresent" | toJson }}
imagePullSecrets: {{ uniq $secrets | toJson }}
storageClass: {{ coalesce $own.storage.className $global.storageClass $global.defaultStorageClass | toJson }}
clusterDomain: {{ coalesce $own.clusterDomain $global.clusterDomain "cluster.local" | toJson }}
priorityClassName: {{ coalesce $own.priorityClassName $global.priorityClassName | toJson }}
tolerations: {{ concat ($own.tolerations | default list) ($global.tolerations | default list) | uniq | toJson }}
nodeSelector: {{ include "stave.merge" (list $own.nodeSelector $global.nodeSelector) }}
labels: {{ include "stave.merge" (list $own.commonLabels $global.commonLabels $global.labels) }}
annotations: {{ include "stave.merge" (list $own.commonAnnotations $global.commonAnnotations $global.annotations) }}
podLabels: {{ include "stave.merge" (list $own.commonLabels $global.podLabels) }}
podAnnotations: {{ include "stave.merge" (list $own.commonAnnotations $global.podAnnotations) }}
adaptSecurityContext: {{ (($global.compatibility).openshift).adaptSecurityContext | default "auto" | toJson }}
{{- end }}

{{/* Merges a list of maps into JSON. The first value of a key takes precedence, even if it is empty. */}}
{{- define "stave.merge" -}}
{{- $merged := dict }}
{{- range reverse . }}
  {{- range $key, $value := . }}
    {{- $merged = set $merged $key $value }}
  {{- end }}
{{- end }}
{{- toJson $merged }}
{{- end }}
