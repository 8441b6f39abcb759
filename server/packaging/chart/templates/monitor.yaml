{{- include "cairn.prepare" . -}}
{{- $monitor := .Values.metrics.podMonitor -}}
{{- if $monitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "cairn.metadata" (dict "root" . "namespace" $monitor.namespace "labels" $monitor.additionalLabels) }}
spec:
  namespaceSelector: {matchNames: [{{ include "cairn.namespace" . | quote }}]}
  selector: {matchLabels: {{ include "cairn.selector" . }}}
  podMetricsEndpoints:
  - port: metrics
    {{- with $monitor.interval }}
    interval: {{ . }}
    {{- end }}
    {{- with $monitor.scrapeTimeout }}
    scrapeTimeout: {{ . }}
    {{- end }}
    # The alerts count the members of a job, so the members' labels may differ only in `instance`.
    relabelings:
    - {action: replace, targetLabel: job, replacement: {{ include "cairn.job" . | quote }}}
    - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
    - {action: labeldrop, regex: pod}
    {{- range $monitor.relabelings }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
