{{- include "cairn.prepare" . -}}
{{- with include "cairn.password" . }}
---
apiVersion: v1
kind: Secret
{{ include "cairn.metadata" (dict "root" $) }}
data:
  {{ include "cairn.passwordKey" $ | quote }}: {{ quote . }}
{{- end }}
{{- with include "cairn.tokenKey" . }}
---
apiVersion: v1
kind: Secret
{{ include "cairn.metadata" (dict "root" $ "suffix" "-jwt-token") }}
data:
  {{ quote $.Values.auth.token.privateKey.filename }}: {{ quote . }}
{{- end }}
