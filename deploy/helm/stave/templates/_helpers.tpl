{{- define "stave.labels" -}}
app.kubernetes.io/name: stave
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "stave.serverLabels" -}}
{{ include "stave.labels" . }}
app.kubernetes.io/component: server
{{- end }}

{{/* The metadata of an object. The arguments are the root context and the suffix of the object's name. */}}
{{- define "stave.metadata" -}}
name: {{ print (first .).Release.Name (last .) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "stave.labels" (first .) | nindent 2 }}
{{- end }}

{{- define "stave.service" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first N pods as ID=HOST:PORT,... The arguments are the root context and N. */}}
{{- define "stave.members" -}}
{{- range $i := until (int (last .)) }}
  {{- $pod := printf "%s-%d" (first $).Release.Name $i }}
  {{- if $i }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "stave.service" (first $) }}:7601
{{- end }}
{{- end }}

{{/* The common name and DNS names of each certificate, by the suffix of its Secret's name. */}}
{{- define "stave.certificates" -}}
{{- $name := .Release.Name }}
{{- $service := include "stave.service" . }}
{{- range $i := until (int .Values.replicas) }}
-node-{{ $i }}:
  name: {{ $name }}-{{ $i }}
  ips: [127.0.0.1]
  hosts:
    - {{ $name }}-{{ $i }}.node.stave.invalid
    - localhost
    {{- range list $name (trimSuffix ".svc" $service) $service (print $service "." $.Values.clusterDomain) }}
    - {{ quote . }}
    - {{ $name }}-{{ $i }}.{{ . }}
    {{- end }}
{{- end }}
{{- range concat .Values.tls.clients (list "admin" (and .Values.monitoring.enabled "metrics")) | compact | uniq }}
-client-{{ . }}: {name: {{ quote . }}, ips: [], hosts: []}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "stave.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false # their variables could be taken for STAVE_* settings
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $key }}
{{ toYaml (dict $key .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "stave.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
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
