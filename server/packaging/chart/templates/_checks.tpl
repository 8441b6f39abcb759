{{/* Refuses the values that the schema allows one by one, but that would be ignored or would break the cluster. */}}
{{- define "cairn.checks" -}}
{{- $name := include "cairn.name" . -}}
{{- /* Kubernetes adds a hash of 11 characters to the name, in a label of at most 63. */ -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) -}}
  {{- fail (printf "the name %q must start with a letter, and have no dot and at most 52 characters; set fullnameOverride" $name) -}}
{{- end -}}
{{- /* Under a parent chart, the other global values belong to other charts. */ -}}
{{- if .Chart.IsRoot -}}
  {{- range $key, $_ := omit .Values.global "imageRegistry" "imagePullSecrets" "storageClass" "defaultStorageClass" -}}
    {{- fail (printf "global.%s is not supported" $key) -}}
  {{- end -}}
{{- end -}}
{{- if not .Values.persistence.enabled -}}
  {{- fail "persistence.enabled must be true, because a member cannot restart without its data" -}}
{{- end -}}
{{- if hasKey (merge (dict) (.Values.podLabels | default dict) (.Values.commonLabels | default dict)) "app" -}}
  {{- fail "podLabels and commonLabels must not have the label app, which selects the pods" -}}
{{- end -}}
{{- if and (include "cairn.text" .Values.pdb.minAvailable) (include "cairn.text" .Values.pdb.maxUnavailable) -}}
  {{- fail "set only one of pdb.minAvailable and pdb.maxUnavailable" -}}
{{- end -}}
{{- if and .Values.metrics.podMonitor.enabled (not .Values.metrics.enabled) -}}
  {{- fail "metrics.podMonitor.enabled needs metrics.enabled" -}}
{{- end -}}
{{- if and .Values.metrics.prometheusRule.enabled (not .Values.metrics.podMonitor.enabled) -}}
  {{- fail "metrics.prometheusRule.enabled needs metrics.podMonitor.enabled, whose labels the alerts select" -}}
{{- end -}}
{{- include "cairn.checks.tls" . -}}
{{- include "cairn.checks.users" . -}}
{{- include "cairn.checks.settings" . -}}
{{- end -}}

{{- define "cairn.checks.tls" -}}
{{- $client := .Values.auth.client -}}
{{- $peer := .Values.auth.peer -}}
{{- if ne (not $client.secureTransport) (not $peer.secureTransport) -}}
  {{- fail "auth.client.secureTransport and auth.peer.secureTransport must be equal" -}}
{{- end -}}
{{- if and (not $client.secureTransport) (or $client.enableAuthentication $client.existingSecret $peer.existingSecret) -}}
  {{- fail "certificates need auth.client.secureTransport and auth.peer.secureTransport" -}}
{{- end -}}
{{- if and $peer.secureTransport (not $peer.enableAuthentication) -}}
  {{- fail "auth.peer.enableAuthentication must be true, because members with TLS always check each other's certificates" -}}
{{- end -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-settings" (include "cairn.name" .)) -}}
{{- $scheme := $client.secureTransport | default false | ternary "https" "http" -}}
{{- if ne (dig "data" "SCHEME" $scheme $installed) $scheme -}}
  {{- fail "secureTransport cannot change after the installation, because the members store their URLs" -}}
{{- end -}}
{{- end -}}

{{- define "cairn.checks.users" -}}
{{- $rbac := .Values.auth.rbac -}}
{{- if and $rbac.create (not (or $rbac.rootPassword $rbac.existingSecret .Values.auth.client.enableAuthentication)) -}}
  {{- fail "set auth.rbac.rootPassword, auth.rbac.existingSecret or auth.client.enableAuthentication, or give every client full access with auth.rbac.create=false" -}}
{{- end -}}
{{- if and $rbac.rootPassword $rbac.existingSecret -}}
  {{- fail "set only one of auth.rbac.rootPassword and auth.rbac.existingSecret" -}}
{{- end -}}
{{- if gt (len ($rbac.rootPassword | default "")) 72 -}}
  {{- fail "auth.rbac.rootPassword has more than 72 bytes" -}}
{{- end -}}
{{- end -}}

{{- define "cairn.checks.settings" -}}
{{- $isNumber := regexMatch "^[0-9]*$" (include "cairn.text" .Values.autoCompactionRetention) -}}
{{- if and (eq (.Values.autoCompactionMode | default "") "revision") (not $isNumber) -}}
  {{- fail "autoCompactionMode=revision needs a number of revisions in autoCompactionRetention" -}}
{{- end -}}
{{- if ne (not .Values.archive.url) (not .Values.archive.existingSecret) -}}
  {{- fail "set both archive.url and archive.existingSecret, which has the key" -}}
{{- end -}}
{{- $own := "^(SCHEME|ETCD_(NAME|(LISTEN|ADVERTISE)_(CLIENT|PEER)_URLS|INITIAL_.*_URLS|INITIAL_CLUSTER.*|AUTO_PROMOTE))$" -}}
{{- $refused := "^ETCD_(CONFIG_FILE|WAL_DIR|FORCE_NEW_CLUSTER|DISCOVERY.*)$" -}}
{{- range .Values.extraEnvVars -}}
  {{- if or (regexMatch $own .name) (regexMatch $refused .name) -}}
    {{- fail (printf "extraEnvVars must not set %s, because the pods manage their membership and their files" .name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
