{{/* The last part of the release's name. An alias of a parent chart replaces it. */}}
{{- define "cairn.suffix" -}}
{{- .Values.nameOverride | default (eq .Chart.Name "cairn" | ternary .Values._layout.suffix .Chart.Name) -}}
{{- end -}}

{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "cairn.name" -}}
{{- $suffix := include "cairn.suffix" . -}}
{{- $release := .Values._layout.isBitnami | ternary (replace "." "-" .Release.Name) .Release.Name -}}
{{- .Values.fullnameOverride | default (contains $suffix $release | ternary $release (printf "%s-%s" $release $suffix)) -}}
{{- end -}}

{{- define "cairn.namespace" -}}
{{- .Values.namespaceOverride | default .Release.Namespace -}}
{{- end -}}

{{/* An object's metadata. Takes `root`, and optionally `name` or `suffix`, `namespace`, `labels` and `annotations`. */}}
{{- define "cairn.metadata" -}}
{{- $values := .root.Values -}}
{{- $labels := merge (dict) (.labels | default dict) ($values.commonLabels | default dict) -}}
{{- if $values._layout.isBitnami }}{{ $labels = merge $labels (include "cairn.selector" .root | fromJson) }}{{ end -}}
metadata:
  name: {{ .name | default (print (include "cairn.name" .root) (.suffix | default "")) | quote }}
  {{- with .namespace | default $values.namespaceOverride }}
  namespace: {{ quote . }}
  {{- end }}
  {{- with $labels }}
  labels: {{ toJson . }}
  {{- end }}
  {{- with merge (dict) (.annotations | default dict) ($values.commonAnnotations | default dict) }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end -}}

{{/* The labels that select the pods, as JSON. */}}
{{- define "cairn.selector" -}}
{{- if .Values._layout.isBitnami -}}
  {{- $given := merge (dict) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) -}}
  {{- $own := dict "app.kubernetes.io/name" (include "cairn.suffix" .) "app.kubernetes.io/instance" .Release.Name -}}
  {{- merge (dict "app.kubernetes.io/component" "etcd") (pick $given "app.kubernetes.io/name" "app.kubernetes.io/instance") $own | toJson -}}
{{- else -}}
  {{- dict "app" (include "cairn.name" .) | toJson -}}
{{- end -}}
{{- end -}}

{{/* Takes `client` or `peer` of the value `auth`. */}}
{{- define "cairn.scheme" -}}
{{- .secureTransport | ternary "https" "http" -}}
{{- end -}}

{{/* The headless service, under which each pod has a name. */}}
{{- define "cairn.memberService" -}}
{{- include "cairn.name" . }}{{ .Values._layout.memberService -}}
{{- end -}}

{{/* A pod's peer URL, with Kubernetes' references to variables. The members store it, so it never changes. */}}
{{- define "cairn.peerUrl" -}}
{{- if .Values._layout.isBitnami -}}
  {{- include "cairn.scheme" .Values.auth.peer }}://$(ETCD_NAME).{{ include "cairn.memberService" . }}.{{ include "cairn.namespace" . }}.svc.{{ .Values.clusterDomain }}
{{- else -}}
  $(SCHEME)://$(ETCD_NAME).{{ include "cairn.memberService" . }}
{{- end -}}
:{{ int .Values.containerPorts.peer }}
{{- end -}}

{{- define "cairn.account" -}}
{{- .Values.serviceAccount.name | default (include "cairn.name" .) -}}
{{- end -}}

{{/* Takes `root` and `image`. */}}
{{- define "cairn.image" -}}
{{- $image := .image -}}
{{- with (.root.Values.global).imageRegistry | default $image.registry }}{{ . }}/{{ end -}}
{{- $image.repository -}}
{{- if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $image.tag | default .root.Chart.AppVersion }}{{ end -}}
{{- end -}}

{{/* A claim's class, or nothing for the default class. Takes `root` and `class`. */}}
{{- define "cairn.storageClass" -}}
{{- $global := .root.Values.global | default dict -}}
{{- with coalesce $global.storageClass .class $global.defaultStorageClass -}}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end -}}
{{- end -}}

{{/* The template of the members' claims. */}}
{{- define "cairn.claim" -}}
{{- $claim := .Values.persistence -}}
metadata:
  name: data
  {{- range $key, $value := pick $claim "labels" "annotations" }}
  {{- with $value }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
spec:
  accessModes: {{ toJson $claim.accessModes }}
  resources: {requests: {storage: {{ include "cairn.text" $claim.size | quote }}}}
  {{- with $claim.selector }}
  selector: {{ toJson . }}
  {{- end }}
  {{- with include "cairn.storageClass" (dict "root" . "class" $claim.storageClass) }}
  {{ . }}
  {{- end }}
{{- end -}}

{{/* The claim of the backups. Bitnami's chart saves them beside the first snapshot. */}}
{{- define "cairn.backupClaim" -}}
{{- $first := .Values._layout.isBitnami | ternary .Values.startFromSnapshot.existingClaim "" -}}
{{- coalesce .Values.disasterRecovery.pvc.existingClaim $first (print (include "cairn.name" .) .Values._layout.backupClaim) -}}
{{- end -}}

{{/* A string or a number as text. `toString` would print a large number with an exponent. */}}
{{- define "cairn.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if not (kindIs "invalid" .) }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* Prometheus' label `job`, by which the alerts tell clusters apart. */}}
{{- define "cairn.job" -}}
cairn/{{ include "cairn.namespace" . }}/{{ include "cairn.name" . }}
{{- end -}}
