{{/* Prints a line for each value that is valid alone, but would be ignored or would break the cluster. */}}
{{- define "cairn.checks" -}}
{{- $name := include "cairn.name" . -}}
{{- $metrics := .Values.metrics -}}
{{- $snapshot := .Values.startFromSnapshot -}}
{{- /* Kubernetes adds a hash of 11 characters to the name, in a label of at most 63. */ -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
  - the name {{ quote $name }} must start with a letter, and have no dot and at most 52 characters; set fullnameOverride
{{- end }}
{{- if and (include "cairn.text" .Values.pdb.minAvailable) (include "cairn.text" .Values.pdb.maxUnavailable) }}
  - set only one of pdb.minAvailable and pdb.maxUnavailable
{{- end }}
{{- if and $metrics.podMonitor.enabled (not $metrics.enabled) }}
  - metrics.podMonitor.enabled needs metrics.enabled
{{- end }}
{{- if and $metrics.prometheusRule.enabled (not (or $metrics.podMonitor.enabled $metrics.prometheusRule.rules)) }}
  - metrics.prometheusRule.enabled needs metrics.podMonitor.enabled, whose labels the alerts select
{{- end }}
{{- if not (or .Values.serviceAccount.create .Values.serviceAccount.name) }}
  - serviceAccount.create must be true without serviceAccount.name, because the pods need permissions that other pods must lack
{{- end }}
{{- if and (not .Values.readinessProbe.enabled) (gt (int .Values.replicaCount) 1) }}
  - readinessProbe.enabled must be true with several pods, because a rollout would stop all members at once
{{- end }}
{{- if toJson .Values.diagnosticMode | regexMatch `^true$|"enabled":true` }}
  - diagnosticMode.enabled must be false, because the image has no shell; use `kubectl debug`
{{- end }}
{{- if and $snapshot.enabled (not (and $snapshot.snapshotFilename (or $snapshot.existingClaim .Values.disasterRecovery.enabled))) }}
  - startFromSnapshot.enabled needs startFromSnapshot.snapshotFilename and startFromSnapshot.existingClaim
{{- end }}
{{- include (.Values._layout.isBitnami | ternary "cairn.checks.bitnami" "cairn.checks.own") . }}
{{- include "cairn.checks.users" . }}
{{- include "cairn.checks.settings" . }}
{{- include "cairn.checks.mounts" . }}
{{- end -}}

{{- define "cairn.checks.mounts" -}}
{{- $volumes := list "data" -}}
{{- if .Values.disasterRecovery.enabled }}{{ $volumes = append $volumes "backups" }}{{ end -}}
{{- if .Values.startFromSnapshot.enabled }}{{ $volumes = append $volumes "init-snapshot" }}{{ end -}}
{{- range include "cairn.secrets" . | fromJsonArray }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- range .Values.extraVolumes }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- range .Values.extraVolumeClaimTemplates }}{{ $volumes = append $volumes (.metadata).name }}{{ end -}}
{{- $containers := list (dict "volumeMounts" .Values.extraVolumeMounts) -}}
{{- range concat $containers (.Values.sidecars | default list) (.Values.initContainers | default list) }}
{{- range .volumeMounts }}
{{- if not (has .name $volumes) }}
  - extraVolumes must have the volume {{ .name }}, which a container mounts
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "cairn.checks.own" -}}
{{- $client := .Values.auth.client -}}
{{- $peer := .Values.auth.peer -}}
{{- if hasKey (merge (dict) (.Values.podLabels | default dict) (.Values.commonLabels | default dict)) "app" }}
  - podLabels and commonLabels must not have the label app, which selects the pods
{{- end }}
{{- if ne $client.secureTransport $peer.secureTransport }}
  - auth.client.secureTransport and auth.peer.secureTransport must be equal
{{- else if and (not $client.secureTransport) (or $client.enableAuthentication $client.existingSecret $peer.existingSecret) }}
  - certificates need auth.client.secureTransport and auth.peer.secureTransport
{{- end }}
{{- if and $peer.secureTransport (not $peer.enableAuthentication) }}
  - auth.peer.enableAuthentication must be true, because members with TLS always check each other's certificates
{{- end }}
{{- if and $client.secureTransport (not (and $client.caFilename $peer.caFilename)) }}
  - auth.client.caFilename and auth.peer.caFilename must name a file
{{- end }}
{{- if or $client.useAutoTLS $peer.useAutoTLS .Values.revertImage }}
  - useAutoTLS and revertImage need layout=bitnami
{{- end }}
{{- if and .Values.auth.rbac.rootPassword .Values.auth.rbac.existingSecret }}
  - set only one of auth.rbac.rootPassword and auth.rbac.existingSecret
{{- end }}
{{- end -}}

{{- define "cairn.checks.bitnami" -}}
{{- $image := .Values.image -}}
{{- $isEtcd := or (regexMatch `^v?3\.[0-9]` $image.tag) (and (hasSuffix "etcd" $image.repository) (not (contains "cairn" $image.repository))) -}}
{{- if and $isEtcd (not (contains "cairn" $image.tag)) }}
  - image must be Cairn's: remove image.repository and image.tag, which name etcd, and set image.registry
{{- end }}
{{- range $port, $tls := pick .Values.auth "client" "peer" }}
{{- if and $tls.secureTransport (not (or $tls.useAutoTLS $tls.existingSecret)) }}
  - auth.{{ $port }}.secureTransport needs auth.{{ $port }}.existingSecret
{{- end }}
{{- end }}
{{- with .Values.auth.rbac.existingSecret }}
{{- if lookup "v1" "Secret" (include "cairn.namespace" $) . | dig "data" (include "cairn.passwordKey" $) "" | b64dec | hasSuffix "\n" }}
  - the password in the secret {{ . }} ends with a line break; store it without that, which Bitnami's scripts have ignored too
{{- end }}
{{- end }}
{{- if .Values.auth.client.rootSecret }}
  - auth.client.rootSecret must be unset, because the pods use the server's certificate and root's password in this layout
{{- end }}
{{- end -}}

{{- define "cairn.checks.users" -}}
{{- $auth := .Values.auth -}}
{{- $hasCertificate := and $auth.client.enableAuthentication (not .Values._layout.isBitnami) -}}
{{- if and $auth.rbac.create (not (or $hasCertificate (include "cairn.passwordSecret" .))) }}
  - set auth.rbac.rootPassword or auth.rbac.existingSecret{{ if not .Values._layout.isBitnami }} or auth.client.enableAuthentication{{ end }}, or give every client full access with auth.rbac.create=false
{{- end }}
{{- if gt (len $auth.rbac.rootPassword) 72 }}
  - auth.rbac.rootPassword has more than 72 bytes
{{- end }}
{{- if and $auth.rbac.create $auth.token.enabled (eq $auth.token.type "jwt") (not (include "cairn.tokenSecret" .)) }}
  - auth.token.type=jwt needs auth.token.privateKey.existingSecret, because the chart generates no key; simple needs none
{{- end }}
{{- end -}}

{{- define "cairn.checks.settings" -}}
{{- if and (eq .Values.autoCompactionMode "revision") (not (regexMatch "^[0-9]*$" (include "cairn.text" .Values.autoCompactionRetention))) }}
  - autoCompactionMode=revision needs a number of revisions in autoCompactionRetention
{{- end }}
{{- if ne (not .Values.archive.url) (not .Values.archive.existingSecret) }}
  - set both archive.url and archive.existingSecret, which has the key
{{- end }}
{{- if and .Values.disasterRecovery.enabled (not (include "cairn.schedule" .Values.disasterRecovery.cronjob.schedule)) }}
  - disasterRecovery.cronjob.schedule must be an interval such as 6h or "*/30 * * * *", or a time of day such as 02:30 or "30 2 * * *"
{{- end }}
{{- $own := "SCHEME|POD_NAMESPACE|ETCD_(NAME|(LISTEN|ADVERTISE)_(CLIENT|PEER)_URLS|INITIAL_.*_URLS|INITIAL_CLUSTER|AUTO_PROMOTE)" -}}
{{- $refused := "ETCD_(CONFIG_FILE|WAL_DIR|FORCE_NEW_CLUSTER|DISCOVERY.*)" -}}
{{- range .Values.extraEnvVars }}
{{- if not (and (kindIs "map" .) (kindIs "string" .name) (kindIs "string" (.value | default ""))) }}
  - each entry of extraEnvVars must have a name, and its value must be text in quotes
{{- else if regexMatch (printf "^(%s|%s)$" $own $refused) .name }}
  - extraEnvVars must not set {{ .name }}, because the pods manage their membership and their files
{{- else if and (eq .name "ETCD_LISTEN_METRICS_URLS") .value (not (regexMatch (printf `http://[^,]*:%d(,|$)` (int $.Values.containerPorts.metrics)) .value)) }}
  - containerPorts.metrics must be a port without TLS in ETCD_LISTEN_METRICS_URLS, because the probes use it
{{- else if regexMatch "^ETCD_(CFG_.*|ROOT_PASSWORD(_FILE)?)$" .name }}
  - extraEnvVars must not set {{ .name }}, which only Bitnami's scripts read; use the server's own variable, or auth.rbac.existingSecret
{{- end }}
{{- end }}
{{- end -}}
