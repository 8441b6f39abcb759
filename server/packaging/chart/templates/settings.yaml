{{- include "cairn.prepare" . -}}
apiVersion: v1
kind: ConfigMap
{{ include "cairn.metadata" (dict "root" . "suffix" "-settings") }}
data:
  {{- include "cairn.settings" . | nindent 2 }}
