{{- include "cairn.prepare" . -}}
{{- if .Values.pdb.create -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "cairn.metadata" (dict "root" .) }}
spec:
  {{- with include "cairn.text" .Values.pdb.minAvailable }}
  minAvailable: {{ . }}
  {{- else }}
  maxUnavailable: {{ include "cairn.text" .Values.pdb.maxUnavailable | default 1 }}
  {{- end }}
  selector: {matchLabels: {{ include "cairn.selector" . }}}
{{- end }}
