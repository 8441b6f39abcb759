{{- include "cairn.prepare" . -}}
{{- $service := .Values.service -}}
{{- $ports := .Values.containerPorts -}}
{{- $metrics := .Values.metrics.useSeparateEndpoint | ternary (list "metrics") list -}}
apiVersion: v1
kind: Service
{{ include "cairn.metadata" (dict "root" . "suffix" .Values._layout.memberService "annotations" $service.headless.annotations) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true   # members must resolve each other before they are ready
  selector: {{ include "cairn.selector" . }}
  ports:
  {{- range $port := concat (list "client" "peer") $metrics }}
  {{- $name := get $service (print $port "PortNameOverride") }}
  {{- /* Discovery by DNS expects this suffix with TLS. */}}
  {{- if and $name (dig $port "secureTransport" false $.Values.auth) }}{{ $name = print $name "-ssl" }}{{ end }}
  - {name: {{ $name | default $port | quote }}, port: {{ get $ports $port | int }}, targetPort: {{ get $ports $port | int }}}
  {{- end }}
{{- if $service.enabled }}
{{- $fields := list "clusterIP" "externalIPs" "sessionAffinity" "sessionAffinityConfig" }}
{{- if ne $service.type "ClusterIP" }}{{ $fields = append $fields "externalTrafficPolicy" }}{{ end }}
{{- if eq $service.type "LoadBalancer" }}{{ $fields = concat $fields (list "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges") }}{{ end }}
---
apiVersion: v1
kind: Service
{{ include "cairn.metadata" (dict "root" . "suffix" .Values._layout.clientService "annotations" $service.annotations) }}
spec:
  type: {{ quote $service.type }}
  {{- range $field := $fields }}
  {{- with get $service $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{ include "cairn.selector" . }}
  ports:
  {{- range $port := concat (list "client") $metrics }}
  - name: {{ get $service (print $port "PortNameOverride") | default $port | quote }}
    port: {{ get $service.ports $port | int }}
    targetPort: {{ get $ports $port | int }}
    {{- with and (ne $service.type "ClusterIP") (get $service.nodePorts $port) }}
    nodePort: {{ int . }}
    {{- end }}
  {{- end }}
  {{- range $service.extraPorts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
