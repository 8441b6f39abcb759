apiVersion: v1
kind: Service
{{ include "cairn.metadata" (dict "root" .) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true   # members must resolve each other before they are ready
  selector: {{ include "cairn.selector" . }}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
