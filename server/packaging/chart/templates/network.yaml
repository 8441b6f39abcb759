{{- include "cairn.prepare" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- $ports := .Values.containerPorts -}}
{{- $members := printf "{podSelector: {matchLabels: %s}}" (include "cairn.selector" .) -}}
{{- $hasEgress := kindIs "bool" $policy.allowExternalEgress -}}
{{- /* The peer port has no users, so it would be a way around them. */ -}}
{{- if kindIs "bool" $policy.enabled | ternary $policy.enabled .Values.auth.rbac.create -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "cairn.metadata" (dict "root" .) }}
spec:
  podSelector: {matchLabels: {{ include "cairn.selector" . }}}
  policyTypes: [Ingress{{ if $hasEgress }}, Egress{{ end }}]
  ingress:
  - ports: [{port: {{ int $ports.client }}}, {port: {{ int $ports.peer }}}]
    from: [{{ $members }}]
  - ports: [{port: {{ int $ports.client }}}]
    {{- if not $policy.allowExternal }}
    from:
    - podSelector: {matchLabels: { {{- include "cairn.name" . }}-client: "true"}}
    {{- with $policy.ingressNSMatchLabels }}
    - namespaceSelector: {matchLabels: {{ toJson . }}}
      {{- with $policy.ingressNSPodMatchLabels }}
      podSelector: {matchLabels: {{ toJson . }}}
      {{- end }}
    {{- end }}
    {{- end }}
  {{- if .Values.metrics.enabled }}
  - ports: [{port: {{ int $ports.metrics }}}]
  {{- end }}
  {{- range $policy.extraIngress }}
  - {{ toJson . }}
  {{- end }}
  {{- if $policy.allowExternalEgress }}
  egress: [{}]
  {{- else if $hasEgress }}
  egress:
  - to: [{{ $members }}]
  - ports: [{port: 53, protocol: UDP}, {port: 53}, {port: 443}, {port: 6443}]   # DNS and the API server
  {{- range $policy.extraEgress }}
  - {{ toJson . }}
  {{- end }}
  {{- end }}
{{- end }}
