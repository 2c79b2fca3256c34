apiVersion: v1
kind: Service
metadata: {{- include "stave.metadata" (list . "") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes have to find each other before they are ready
  selector: {{- include "stave.serverSelector" . | nindent 4 }}
  ports:
    - {name: api, port: 7401}
    - {name: https, port: 7501}
    - {name: raft, port: 7601}
    {{- if .Values.zookeeper.enabled }}
    - {name: zookeeper, port: 2181}
    {{- end }}
