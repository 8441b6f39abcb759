{{- include "cairn.checks" . -}}
{{- $name := include "cairn.name" . -}}
{{- $rbac := .Values.auth.rbac -}}
{{- $client := .Values.auth.client -}}
{{- $peer := .Values.auth.peer -}}
{{- $backups := .Values.disasterRecovery -}}

{{- /* The checksum restarts the pods after a change of the settings. */ -}}
{{- $annotations := dict "checksum/settings" (include "cairn.settings" . | sha256sum) -}}
{{- $annotations = merge $annotations (.Values.podAnnotations | default dict) -}}
{{- if .Values.metrics.enabled -}}
  {{- $annotations = merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381") -}}
{{- end -}}
{{- $labels := merge (dict "app" $name) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) -}}
{{- $pullSecrets := list -}}
{{- range concat (.Values.global.imagePullSecrets | default list) (.Values.image.pullSecrets | default list) -}}
  {{- $pullSecrets = append $pullSecrets (kindIs "string" . | ternary (dict "name" .) .) -}}
{{- end -}}

apiVersion: apps/v1
kind: StatefulSet
{{ include "cairn.metadata" (dict "root" .) }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ int .Values.replicaCount }}
  podManagementPolicy: Parallel    # no member is ready without a quorum
  selector: {matchLabels: {{ include "cairn.selector" . }}}
  template:
    metadata:
      labels: {{ toJson $labels }}
      annotations: {{ toJson $annotations }}
    spec:
      serviceAccountName: {{ quote $name }}
      enableServiceLinks: false    # a service's variables could be mistaken for settings
      # A year, because the preStop hook holds a pod for as long as the quorum needs it. Any other stop has its own limit.
      terminationGracePeriodSeconds: 31536000
      securityContext:
        runAsNonRoot: true
        {{- range $key, $id := merge (dict) (.Values.containerSecurityContext | default dict) (.Values.podSecurityContext | default dict) }}
        {{- if $id }}
        {{ $key }}: {{ int64 $id }}
        {{- end }}
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else if .Values.podAntiAffinityPreset }}
      {{- $term := printf "{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: %s}}" (include "cairn.selector" .) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinityPreset "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - {{ $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, podAffinityTerm: {{ $term }}}
          {{- end }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with $value }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with $pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      containers:
      - name: cairn
        image: {{ include "cairn.image" . | quote }}
        {{- with .Values.image.pullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        command: [cairnctl, pod, start]
        lifecycle: {preStop: {exec: {command: [cairnctl, pod, leave]}}}
        envFrom: &settings
        - configMapRef: {name: {{ $name }}-settings}
        - secretRef: {name: {{ $name }}-login, optional: true}
        {{- with .Values.extraEnvVarsCM }}
        - configMapRef: {name: {{ quote . }}}
        {{- end }}
        {{- with .Values.extraEnvVarsSecret }}
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        env: &identity
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
        # `cairnctl backup` replays an archive here. An emptyDir would make `kubectl drain` fail.
        - {name: TMPDIR, value: /data}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(ETCD_NAME).{{ $name }}:2379"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(ETCD_NAME).{{ $name }}:2380"}
        {{- if or $rbac.rootPassword $rbac.existingSecret }}
        - {name: ETCDCTL_USER, value: root}
        - name: ETCDCTL_PASSWORD
          valueFrom:
            secretKeyRef: {name: {{ $rbac.existingSecret | default $name | quote }}, key: {{ quote $rbac.existingSecretPasswordKey }}}
        {{- end }}
        {{- range .Values.extraEnvVars }}
        - {{ toJson . }}
        {{- end }}
        securityContext: &restricted
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        {{- if .Values.metrics.enabled }}
        ports: [{name: metrics, containerPort: 2381}]
        {{- end }}
        {{- with .Values.resources }}
        resources: {{ toJson . }}
        {{- end }}
        # A year too: a restart does not help a pod that waits to join, and would end a restore that runs in it.
        startupProbe: {httpGet: {path: /livez, port: 2381}, periodSeconds: 2, failureThreshold: 15768000}
        livenessProbe: {httpGet: {path: /livez, port: 2381}, timeoutSeconds: 15, failureThreshold: 8}
        readinessProbe: {httpGet: {path: /readyz, port: 2381}, timeoutSeconds: 15}
        volumeMounts:
        {{- if $client.secureTransport }}
        - {name: member, mountPath: /tls/member, readOnly: true}
        {{- end }}
        {{- if $peer.existingSecret }}
        - {name: peer, mountPath: /tls/peer, readOnly: true}
        {{- end }}
        {{- if $client.enableAuthentication }}
        - {name: root, mountPath: /tls/root, readOnly: true}
        {{- end }}
        - {name: data, mountPath: /data}
        {{- if $backups.enabled }}
        - {name: backups, mountPath: /backups}
        {{- end }}
        {{- if .Values.archive.url }}
        - {name: archive, mountPath: /archive, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      - name: sync
        image: {{ include "cairn.image" . | quote }}
        {{- with .Values.image.pullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        command: [cairnctl, pod, sync]
        envFrom: *settings
        env: *identity
        securityContext: *restricted
        {{- with .Values.syncResources }}
        resources: {{ toJson . }}
        {{- end }}
        {{- if $rbac.create }}
        # Kubernetes repeats this command until it succeeds, so a ready pod proves that authentication is enabled.
        startupProbe: {exec: {command: [cairnctl, pod, secure]}, periodSeconds: 2, timeoutSeconds: 30, failureThreshold: 15768000}
        {{- end }}
        volumeMounts:
        {{- if $client.enableAuthentication }}
        - {name: root, mountPath: /tls/root, readOnly: true}
        {{- else if $client.secureTransport }}
        - {name: member, mountPath: /tls/member, readOnly: true}
        {{- end }}
        # This container stores the refusal of a second cluster.
        - {name: data, mountPath: /data}
      {{- if or $client.secureTransport $backups.enabled .Values.archive.url .Values.extraVolumes }}
      volumes:
      {{- if $client.secureTransport }}
      - {name: member, secret: {secretName: {{ $client.existingSecret | default (print $name "-member") | quote }}}}
      {{- end }}
      {{- with $peer.existingSecret }}
      - {name: peer, secret: {secretName: {{ quote . }}}}
      {{- end }}
      {{- if $client.enableAuthentication }}
      - {name: root, secret: {secretName: {{ $client.rootSecret | default (print $name "-root") | quote }}}}
      {{- end }}
      {{- if $backups.enabled }}
      - {name: backups, persistentVolumeClaim: {claimName: {{ $backups.pvc.existingClaim | default (print $name "-backups") | quote }}}}
      {{- end }}
      {{- if .Values.archive.url }}
      - {name: archive, secret: {secretName: {{ quote .Values.archive.existingSecret }}}}
      {{- end }}
      {{- range .Values.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
      {{- with .Values.persistence.annotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      accessModes: {{ toJson .Values.persistence.accessModes }}
      resources: {requests: {storage: {{ quote .Values.persistence.size }}}}
      {{- with include "cairn.storageClass" (dict "root" . "class" .Values.persistence.storageClass) }}
      {{ . }}
      {{- end }}
