{{- with .Values.auth.rbac.rootPassword -}}
apiVersion: v1
kind: Secret
{{ include "cairn.metadata" (dict "root" $) }}
data:
  {{ quote $.Values.auth.rbac.existingSecretPasswordKey }}: {{ b64enc . | quote }}
{{- end }}
