{{- include "cairn.prepare" . -}}
{{- range .Values.extraDeploy }}
---
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}
