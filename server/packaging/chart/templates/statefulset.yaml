{{- include "cairn.prepare" . -}}
{{- $layout := .Values._layout -}}
{{- $ports := .Values.containerPorts -}}
{{- $backups := .Values.disasterRecovery -}}
{{- $snapshot := .Values.startFromSnapshot -}}
{{- $secrets := include "cairn.secrets" . | fromJsonArray -}}
{{- $resources := include "cairn.resources" (dict "root" . "of" .Values) | fromJson -}}
{{- /* A quota of the namespace may demand resources of every container. */ -}}
{{- $syncPreset := and $layout.isBitnami (not (empty $resources)) | ternary "nano" "none" -}}
{{- $syncResources := include "cairn.resources" (dict "root" . "of" (dict "resources" .Values.syncResources "resourcesPreset" $syncPreset)) | fromJson -}}
{{- /* Two volumes of one pod cannot have the same claim. */ -}}
{{- $isSnapshotInBackups := and $backups.enabled (has $snapshot.existingClaim (list "" (include "cairn.backupClaim" .))) -}}

{{- /* The checksum restarts the pods after a change of the settings. */ -}}
{{- $annotations := dict "checksum/settings" (include "cairn.settings" . | sha256sum) -}}
{{- $annotations = merge $annotations (.Values.podAnnotations | default dict) -}}
{{- if .Values.metrics.enabled -}}
  {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" (int $ports.metrics | toString) -}}
  {{- $annotations = merge $annotations (.Values.metrics.podAnnotations | default dict) $scrape -}}
{{- end -}}
{{- $labels := merge (include "cairn.selector" . | fromJson) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) -}}
{{- $pullSecrets := list -}}
{{- range list (.Values.global).imagePullSecrets .Values.image.pullSecrets .Values.volumePermissions.image.pullSecrets -}}
  {{- range . | default list }}{{ $pullSecrets = append $pullSecrets (kindIs "string" . | ternary (dict "name" .) .) }}{{ end -}}
{{- end -}}

apiVersion: apps/v1
kind: StatefulSet
{{ include "cairn.metadata" (dict "root" .) }}
spec:
  serviceName: {{ include "cairn.memberService" . | quote }}
  replicas: {{ int .Values.replicaCount }}
  podManagementPolicy: Parallel    # no member is ready without a quorum
  {{- with .Values.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  {{- with .Values.persistentVolumeClaimRetentionPolicy }}
  {{- if .enabled }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: {{ quote .whenDeleted }}, whenScaled: Retain}
  {{- end }}
  {{- end }}
  selector: {matchLabels: {{ include "cairn.selector" . }}}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations: {{ toJson $annotations }}
    spec:
      serviceAccountName: {{ include "cairn.account" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false    # a service's variables could be mistaken for settings
      # For at most this time, the preStop hook holds a pod that the quorum needs.
      terminationGracePeriodSeconds: {{ include "cairn.text" .Values.terminationGracePeriodSeconds | default 600 }}
      securityContext: {{ (include "cairn.securityContexts" . | fromJson).pod | toJson }}
      {{- with include "cairn.affinity" . | fromJson }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" "schedulerName" "runtimeClassName" "hostAliases" "shareProcessNamespace" }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with $pullSecrets }}
      imagePullSecrets: {{ uniq . | toJson }}
      {{- end }}
      {{- with include "cairn.initContainers" . | trim }}
      initContainers:
      {{- nindent 6 . }}
      {{- end }}
      containers:
      - name: {{ $layout.container }}
        {{- if .Values.revertImage }}
        command: [etcd]
        readinessProbe: {httpGet: {path: /health, port: {{ int $ports.metrics }}}, timeoutSeconds: 15}
        {{- else }}
        command: [cairnctl, pod, start{{ if $snapshot.enabled }}, {{ print "--snapshot=/init-snapshot/" $snapshot.snapshotFilename | quote }}{{ end }}]
        lifecycle: {preStop: {exec: {command: [cairnctl, pod, leave]}}}
        # An hour, because a restart does not help a pod that waits to join, and would end a restore that runs in it.
        startupProbe: {httpGet: {path: /livez, port: {{ int $ports.metrics }}}, periodSeconds: 2, failureThreshold: 1800, terminationGracePeriodSeconds: 30}
        {{- range $probe, $path := dict "livenessProbe" "/livez" "readinessProbe" "/readyz" }}
        {{- $timings := get $.Values $probe }}
        {{- if $timings.enabled }}
        {{ $probe }}: {{ set (omit $timings "enabled") "httpGet" (dict "path" $path "port" (int $ports.metrics)) | toJson }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- include "cairn.container" (dict "root" . "resources" $resources "image" .Values.revertImage) | nindent 8 }}
        ports:
        - {name: client, containerPort: {{ int $ports.client }}}
        - {name: peer, containerPort: {{ int $ports.peer }}}
        {{- if or .Values.metrics.enabled .Values.metrics.useSeparateEndpoint }}
        - {name: metrics, containerPort: {{ int $ports.metrics }}}
        {{- end }}
        volumeMounts:
        - {name: data, mountPath: {{ $layout.volume }}}
        {{- range $secrets }}
        - {name: {{ .name }}, mountPath: {{ .path }}, readOnly: true}
        {{- end }}
        {{- $subPath := "" }}
        {{- with $backups.pvc.subPath }}{{ $subPath = print ", subPath: " (quote .) }}{{ end }}
        {{- if $backups.enabled }}
        - {name: backups, mountPath: /backups{{ $subPath }}}
        {{- end }}
        {{- if $snapshot.enabled }}
        - {name: {{ $isSnapshotInBackups | ternary "backups" "init-snapshot" }}, mountPath: /init-snapshot, readOnly: true{{ if $isSnapshotInBackups }}{{ $subPath }}{{ end }}}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      {{- if not .Values.revertImage }}
      - name: sync
        command: [cairnctl, pod, sync]
        {{- if .Values.auth.rbac.create }}
        # Kubernetes repeats this command until it succeeds, so a ready pod proves that authentication is enabled.
        startupProbe: {exec: {command: [cairnctl, pod, secure]}, periodSeconds: 2, timeoutSeconds: 30, failureThreshold: 1800}
        {{- end }}
        {{- include "cairn.container" (dict "root" . "resources" $syncResources) | nindent 8 }}
        volumeMounts:
        # This container stores the refusal of a second cluster.
        - {name: data, mountPath: {{ $layout.volume }}}
        {{- range $secrets }}
        {{- if .sync }}
        - {name: {{ .name }}, mountPath: {{ .path }}, readOnly: true}
        {{- end }}
        {{- end }}
      {{- end }}
      {{- range .Values.sidecars }}
      - {{ toJson . }}
      {{- end }}
      {{- if or $secrets $backups.enabled $snapshot.enabled .Values.extraVolumes }}
      volumes:
      {{- range $secrets }}
      - {name: {{ .name }}, secret: {secretName: {{ quote .secret }}}}
      {{- end }}
      {{- if $backups.enabled }}
      - {name: backups, persistentVolumeClaim: {claimName: {{ include "cairn.backupClaim" . | quote }}}}
      {{- end }}
      {{- if and $snapshot.enabled (not $isSnapshotInBackups) }}
      - {name: init-snapshot, persistentVolumeClaim: {claimName: {{ quote $snapshot.existingClaim }}}}
      {{- end }}
      {{- range .Values.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
      {{- end }}
  volumeClaimTemplates:
  - {{ include "cairn.claim" . | indent 4 | trim }}
  {{- range .Values.extraVolumeClaimTemplates }}
  - {{ toJson . }}
  {{- end }}
