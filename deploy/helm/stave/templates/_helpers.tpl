{{- define "stave.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* The prefix of all object names and node IDs. It is never truncated, because two releases could then share it. */}}
{{- define "stave.fullname" -}}
{{- $name := include "stave.name" . }}
{{- if .Values.fullnameOverride }}
  {{- .Values.fullnameOverride }}
{{- else if contains $name .Release.Name }}
  {{- .Release.Name }}
{{- else }}
  {{- .Release.Name }}-{{ $name }}
{{- end }}
{{- end }}

{{- define "stave.selector" -}}
app.kubernetes.io/name: {{ include "stave.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "stave.serverSelector" -}}
{{ include "stave.selector" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "stave.chartLabels" -}}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end }}

{{/*
The metadata of an object. The arguments are the root context, the suffix of the object's name, and any number of
maps that have labels or annotations. The first value of a key takes precedence.
*/}}
{{- define "stave.metadata" -}}
{{- $root := first . }}
{{- $inherited := include "stave.inherited" $root | fromYaml }}
{{- $labels := merge (include "stave.selector" $root | fromYaml) (include "stave.chartLabels" $root | fromYaml) }}
{{- $annotations := dict }}
{{- range slice . 2 }}
  {{- $labels = merge $labels (.labels | default dict) }}
  {{- $annotations = merge $annotations (.annotations | default dict) }}
{{- end -}}
name: {{ print (include "stave.fullname" $root) (index . 1) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- merge $labels $inherited.labels | toYaml | nindent 2 }}
{{- with merge $annotations $inherited.annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The metadata of a pod. The arguments are the root context, the component, and a map that has podLabels and
podAnnotations. It omits the chart's version, which would restart the pods.
*/}}
{{- define "stave.podMetadata" -}}
{{- $root := first . }}
{{- $inherited := include "stave.inherited" $root | fromYaml }}
{{- $labels := include "stave.selector" $root | fromYaml | merge (dict "app.kubernetes.io/component" (index . 1)) }}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" "stave" }}
{{- $own := last . | default dict }}
{{- $labels = merge $labels ($own.podLabels | default dict) $inherited.podLabels $inherited.labels }}
{{- $annotations = merge $annotations ($own.podAnnotations | default dict) }}
{{- $annotations = merge $annotations $inherited.podAnnotations $inherited.annotations -}}
labels: {{- toYaml $labels | nindent 2 }}
annotations: {{- toYaml $annotations | nindent 2 }}
{{- end }}

{{/* The metadata of a hook for the given events. */}}
{{- define "stave.hook" -}}
annotations:
  helm.sh/hook: {{ . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- define "stave.service" -}}
{{ include "stave.fullname" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* All DNS names of the Service, separated by commas. */}}
{{- define "stave.serviceNames" -}}
{{- $service := include "stave.service" . }}
{{- $domain := (include "stave.inherited" . | fromYaml).clusterDomain -}}
{{ include "stave.fullname" . }},{{ trimSuffix ".svc" $service }},{{ $service }},{{ $service }}.{{ $domain }}
{{- end }}

{{/* The principals that get a certificate, separated by commas. */}}
{{- define "stave.clients" -}}
{{ concat .Values.tls.clients (list "admin" (and .Values.monitoring.enabled "metrics")) | compact | uniq | join "," }}
{{- end }}

{{- define "stave.serviceAccount" -}}
{{ .Values.serviceAccountName | default (include "stave.fullname" .) | quote }}
{{- end }}

{{/* The first N pods as ID=HOST:PORT,... The arguments are the root context and N. */}}
{{- define "stave.members" -}}
{{- range $i := until (int (last .)) }}
  {{- $pod := printf "%s-%d" (include "stave.fullname" (first $)) $i }}
  {{- if $i }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "stave.service" (first $) }}:7601
{{- end }}
{{- end }}

{{/* The pods that create the cluster, and that an empty volume contacts. The Job adds the others. */}}
{{- define "stave.initialMembers" -}}
{{ include "stave.members" (list . (min .Values.replicas 3)) }}
{{- end }}

{{/* The common name and DNS names of each certificate, by the suffix of its Secret's name. */}}
{{- define "stave.certificates" -}}
{{- $name := include "stave.fullname" . }}
{{- range $i := until (int .Values.replicas) }}
-node-{{ $i }}:
  name: {{ $name }}-{{ $i }}
  ips: [127.0.0.1]
  hosts:
    - {{ $name }}-{{ $i }}.node.stave.invalid
    - localhost
    {{- range include "stave.serviceNames" $ | splitList "," }}
    - {{ quote . }}
    - {{ $name }}-{{ $i }}.{{ . }}
    {{- end }}
{{- end }}
{{- range include "stave.clients" . | splitList "," }}
-client-{{ . }}: {name: {{ quote . }}, ips: [], hosts: []}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "stave.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false # their variables could be taken for STAVE_* settings
{{- $context := deepCopy .Values.podSecurityContext }}
{{- $inherited := include "stave.inherited" . | fromYaml }}
{{- $isOpenShift := .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- $assignsGroup := get (dict "auto" $isOpenShift "force" true "disabled" false) $inherited.adaptSecurityContext }}
{{- if not (or $assignsGroup (hasKey $context "fsGroup")) }}
  {{- $context = set $context "fsGroup" 65532 }}
{{- end }}
securityContext: {{- toYaml $context | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $inherited $key }}
{{ toYaml (dict $key .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Credentials for the Kubernetes API. An automatic mount would give them to every container of the pod. */}}
{{- define "stave.apiVolume" -}}
name: kubernetes-api
projected:
  sources:
    - serviceAccountToken: {path: token}
    - configMap: {name: kube-root-ca.crt}
    - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}

{{- define "stave.apiMount" -}}
{name: kubernetes-api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}

{{/* The first part of a repository is its registry if it has a dot or a port, or is localhost. */}}
{{- define "stave.image" -}}
{{- $repository := .Values.image.repository }}
{{- with (include "stave.inherited" . | fromYaml).registry }}
  {{- $path := regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "" }}
  {{- $repository = printf "%s/%s" (trimSuffix "/" .) $path }}
{{- end }}
{{- $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "stave.container" -}}
image: {{ include "stave.image" . | quote }}
imagePullPolicy: {{ (include "stave.inherited" . | fromYaml).pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "stave.smallContainer" -}}
{{ include "stave.container" . }}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 128Mi}
{{- end }}
