{{- /*
A pod that sets the voters. The arguments are the root context and the voters. If those are empty, the pod reads
them from the ConfigMap.
*/}}
{{- define "stave.membersPod" -}}
{{- with first . -}}
metadata: {{- include "stave.podMetadata" (list . "members" .Values.jobs) | nindent 2 }}
spec:
  {{- include "stave.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  serviceAccountName: {{ include "stave.serviceAccount" . }}
  containers:
    - name: stave
      args: [cluster, resize, --yes, {{ last $ | default "$(MEMBERS)" | quote }}]
      {{- include "stave.smallContainer" . | nindent 6 }}
      volumeMounts:
        - {name: certs, mountPath: /etc/stave/certs, readOnly: true}
      env:
        - {name: STAVE_ENDPOINTS, value: "dns:///{{ include "stave.service" . }}:7401"}
        - {name: STAVE_CERTS_DIR, value: /etc/stave/certs}
      {{- if not (last $) }}
      envFrom:
        - configMapRef: {name: {{ include "stave.fullname" . }}-members}
      {{- end }}
  volumes:
    - name: certs # only a member's certificate works regardless of permissions, and before a restore
      secret: {secretName: {{ include "stave.fullname" . }}-node-0, defaultMode: 0440}
{{- end }}
{{- end }}

{{- $members := include "stave.members" (list . .Values.replicas) }}
# Containers read these lists when they start. A resize therefore restarts no server, and the Job of a failed
# upgrade, which Helm abandons and which may start much later, uses the current members.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "stave.metadata" (list . "-members") | nindent 2 }}
data:
  MEMBERS: {{ quote $members }}
  INITIAL_MEMBERS: {{ include "stave.initialMembers" . | quote }}
{{- if not .Values.maintenance }}
---
{{- /*
This Job is not a hook, because Helm runs hooks when all pods are ready, and a new pod is not ready until it is a
member. A Job is immutable, so its name changes with its contents.
*/}}
{{- $pod := include "stave.membersPod" (list . "") }}
{{- $suffix := print $pod $members .Release.Revision | sha256sum | trunc 8 | print "-members-" }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "stave.metadata" (list . $suffix .Values.jobs) | nindent 2 }}
spec:
  template: {{- $pod | nindent 4 }}
{{- $name := include "stave.fullname" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- if gt (int $running) (int .Values.replicas) }}
{{- $hook := include "stave.hook" "pre-upgrade" | fromYaml }}
---
# Removes members before their pods stop, so that stopped pods do not count against the quorum.
apiVersion: batch/v1
kind: Job
metadata: {{- include "stave.metadata" (list . "-shrink" $hook .Values.jobs) | nindent 2 }}
spec:
  activeDeadlineSeconds: 240 # gives up before Helm does
  template: {{- include "stave.membersPod" (list . $members) | nindent 4 }}
{{- end }}
{{- end }}
