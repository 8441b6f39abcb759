{{- include "cairn.prepare" . -}}
{{- $rule := .Values.metrics.prometheusRule -}}
{{- if $rule.enabled -}}
{{- /* The shipped selector would also match other jobs, such as the etcd of Kubernetes itself. */ -}}
{{- $alerts := .Files.Get "alerts.yaml" | replace `job=~".*(etcd|cairn).*"` (printf "job=%q" (include "cairn.job" .)) -}}
{{- $groups := .Values.metrics.podMonitor.enabled | ternary (fromYaml $alerts).groups list -}}
{{- with $rule.rules }}{{ $groups = append $groups (dict "name" "custom" "rules" .) }}{{ end -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "cairn.metadata" (dict "root" . "namespace" $rule.namespace "labels" $rule.additionalLabels) }}
spec:
  groups:
  {{- toYaml $groups | nindent 2 }}
{{- end }}
