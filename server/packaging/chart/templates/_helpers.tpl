{{/* The name of the StatefulSet and its service, and the prefix of all other names. */}}
{{- define "cairn.name" -}}
{{- $suffix := .Values.nameOverride | default .Chart.Name -}}
{{- $name := contains $suffix .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $suffix) -}}
{{- .Values.fullnameOverride | default $name -}}
{{- end -}}

{{/* An object's metadata. Takes `root`, and optionally `suffix`, `namespace`, `labels` and `annotations`. */}}
{{- define "cairn.metadata" -}}
metadata:
  name: {{ print (include "cairn.name" .root) (.suffix | default "") | quote }}
  {{- with .namespace }}
  namespace: {{ quote . }}
  {{- end }}
  {{- with merge (dict) (.labels | default dict) (.root.Values.commonLabels | default dict) }}
  labels: {{ toJson . }}
  {{- end }}
  {{- with merge (dict) (.annotations | default dict) (.root.Values.commonAnnotations | default dict) }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end -}}

{{- define "cairn.selector" -}}
{app: {{ include "cairn.name" . | quote }}}
{{- end -}}

{{- define "cairn.image" -}}
{{- $image := .Values.image -}}
{{- with .Values.global.imageRegistry | default $image.registry }}{{ . }}/{{ end -}}
{{- $image.repository -}}
{{- if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end -}}
{{- end -}}

{{/* A claim's class, or nothing for the default class. Takes `root` and `class`. */}}
{{- define "cairn.storageClass" -}}
{{- $global := .root.Values.global -}}
{{- with coalesce $global.storageClass .class $global.defaultStorageClass -}}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end -}}
{{- end -}}

{{/* A string or a number as text. `toString` would print a large number with an exponent. */}}
{{- define "cairn.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if not (kindIs "invalid" .) }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* Prometheus' label `job`, by which the alerts tell clusters apart. */}}
{{- define "cairn.job" -}}
cairn/{{ .Release.Namespace }}/{{ include "cairn.name" . }}
{{- end -}}
