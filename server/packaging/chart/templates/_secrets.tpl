{{/*
The chart generates no secret, because `helm template` would give another one each time. In Bitnami's layout, it keeps those
that Bitnami's chart has generated. This prints an entry of such a secret in base64. Takes `root`, `suffix` and `key`.
*/}}
{{- define "cairn.kept" -}}
{{- if .root.Values._layout.isBitnami -}}
  {{- $name := print (include "cairn.name" .root) .suffix -}}
  {{- lookup "v1" "Secret" (include "cairn.namespace" .root) $name | dig "data" .key "" -}}
{{- end -}}
{{- end -}}

{{- define "cairn.passwordKey" -}}
{{- $rbac := .Values.auth.rbac -}}
{{- $isNamed := or $rbac.existingSecret (not .Values._layout.isBitnami) -}}
{{- and $isNamed $rbac.existingSecretPasswordKey | default "etcd-root-password" -}}
{{- end -}}

{{/* The password in the chart's own secret, in base64, if it has one. */}}
{{- define "cairn.password" -}}
{{- if not .Values.auth.rbac.existingSecret -}}
  {{- b64enc .Values.auth.rbac.rootPassword | default (include "cairn.kept" (dict "root" . "suffix" "" "key" "etcd-root-password")) -}}
{{- end -}}
{{- end -}}

{{/* The secret with root's password, if there is one. */}}
{{- define "cairn.passwordSecret" -}}
{{- if include "cairn.password" . }}{{ include "cairn.name" . }}{{ else }}{{ .Values.auth.rbac.existingSecret }}{{ end -}}
{{- end -}}

{{/* The key in the chart's own secret for JWTs, in base64, if it has one. */}}
{{- define "cairn.tokenKey" -}}
{{- $token := .Values.auth.token -}}
{{- if and $token.enabled (ne $token.type "simple") (not $token.privateKey.existingSecret) -}}
  {{- include "cairn.kept" (dict "root" . "suffix" "-jwt-token" "key" $token.privateKey.filename) -}}
{{- end -}}
{{- end -}}

{{/* The secret with the key for JWTs, if the members issue those. */}}
{{- define "cairn.tokenSecret" -}}
{{- $token := .Values.auth.token -}}
{{- if include "cairn.tokenKey" . -}}
  {{- include "cairn.name" . }}-jwt-token
{{- else if and $token.enabled (ne $token.type "simple") -}}
  {{- $token.privateKey.existingSecret -}}
{{- end -}}
{{- end -}}

{{/* The secrets that the server mounts, as a JSON list of `name`, `secret` and `path`. `sync` marks that of cairnctl. */}}
{{- define "cairn.secrets" -}}
{{- $name := include "cairn.name" . -}}
{{- $client := .Values.auth.client -}}
{{- $peer := .Values.auth.peer -}}
{{- $all := list -}}
{{- if .Values._layout.isBitnami -}}
  {{- range $port, $tls := dict "client" $client "peer" $peer -}}
    {{- if and $tls.secureTransport (not $tls.useAutoTLS) -}}
      {{- $all = append $all (dict "name" (printf "etcd-%s-certs" $port) "secret" $tls.existingSecret "path" (print "/opt/bitnami/etcd/certs/" $port) "sync" (eq $port "client")) -}}
    {{- end -}}
  {{- end -}}
{{- else if $client.secureTransport -}}
  {{- $all = append $all (dict "name" "member" "secret" ($client.existingSecret | default (print $name "-member")) "path" "/tls/member" "sync" (not $client.enableAuthentication)) -}}
  {{- with $peer.existingSecret }}{{ $all = append $all (dict "name" "peer" "secret" . "path" "/tls/peer") }}{{ end -}}
  {{- if $client.enableAuthentication -}}
    {{- $all = append $all (dict "name" "root" "secret" ($client.rootSecret | default (print $name "-root")) "path" "/tls/root" "sync" true) -}}
  {{- end -}}
{{- end -}}
{{- with include "cairn.tokenSecret" . }}{{ $all = append $all (dict "name" "etcd-jwt-token" "secret" . "path" $.Values._layout.tokenDir) }}{{ end -}}
{{- if .Values.archive.url }}{{ $all = append $all (dict "name" "archive" "secret" .Values.archive.existingSecret "path" "/archive") }}{{ end -}}
{{- toJson $all -}}
{{- end -}}

{{/* Prints something if the members' certificate exists and lacks their full names, at which clients would reject it. */}}
{{- define "cairn.lacksFullNames" -}}
{{- range include "cairn.secrets" . | fromJsonArray -}}
  {{- if eq .name "member" -}}
    {{- $namespace := include "cairn.namespace" $ -}}
    {{- $pem := lookup "v1" "Secret" $namespace .secret | dig "data" $.Values.auth.client.certFilename "" | b64dec -}}
    {{- $der := regexReplaceAll `-----BEGIN CERTIFICATE-----|\s` (regexFind "-----BEGIN CERTIFICATE-----[^-]+" $pem) "" | b64dec -}}
    {{- if and $der (not (contains (printf ".%s.%s.svc.%s" (include "cairn.name" $) $namespace $.Values.clusterDomain) $der)) }}true{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
