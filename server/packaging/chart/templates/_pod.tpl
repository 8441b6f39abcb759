{{/* The parts of the pod's template. */}}

{{/* The variables that differ between the pods, and the operator's. */}}
{{- define "cairn.variables" -}}
{{- $ports := .Values.containerPorts -}}
{{- $domain := printf "$(POD_NAMESPACE).svc.%s" .Values.clusterDomain -}}
{{- $rest := include "cairn.lacksFullNames" . | empty | ternary (print "." $domain) "" -}}
{{- $clientUrls := printf "$(SCHEME)://$(ETCD_NAME).%s%s:%d" (include "cairn.memberService" .) $rest (int $ports.client) -}}
{{- if and .Values._layout.isBitnami .Values.service.enabled -}}
  {{- $clientUrls = printf "%s,$(SCHEME)://%s.%s:%d" $clientUrls (include "cairn.name" .) $domain (int .Values.service.ports.client) -}}
{{- end -}}
{{- /* Kubernetes refuses a name that appears twice. */ -}}
{{- $given := list -}}
{{- range .Values.extraEnvVars }}{{ $given = append $given .name }}{{ end -}}
- {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- range $name, $field := .Values._layout.variables }}
{{- if not (has $name $given) }}
- {name: {{ $name }}, valueFrom: {fieldRef: {fieldPath: {{ $field }}}}}
{{- end }}
{{- end }}
- {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:{{ int $ports.client }}"}
- {name: ETCD_LISTEN_PEER_URLS, value: "{{ include "cairn.peerUrl" . | splitList ":" | first }}://0.0.0.0:{{ int $ports.peer }}"}
{{- if not (has "TMPDIR" $given) }}
# `cairnctl backup` replays an archive here. An emptyDir would make `kubectl drain` fail.
- {name: TMPDIR, value: {{ .Values._layout.volume }}}
{{- end }}
- {name: ETCD_ADVERTISE_CLIENT_URLS, value: {{ quote $clientUrls }}}
- {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: {{ include "cairn.peerUrl" . | quote }}}
{{- if .Values.revertImage }}
# With this state, an etcd without data fails instead of founding a cluster.
- {name: ETCD_INITIAL_CLUSTER_STATE, value: existing}
- {name: ETCD_INITIAL_CLUSTER, value: "$(ETCD_NAME)=$(ETCD_INITIAL_ADVERTISE_PEER_URLS)"}
{{- end }}
{{- with and (not (has "ETCDCTL_USER" $given)) (include "cairn.passwordSecret" .) }}
- {name: ETCDCTL_USER, value: root}
{{- end }}
{{- with and (not (or (has "ETCDCTL_USER" $given) (has "ETCDCTL_PASSWORD" $given))) (include "cairn.passwordSecret" .) }}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote . }}, key: {{ include "cairn.passwordKey" $ | quote }}}
{{- end }}
{{- /* The pods choose the state and the token themselves. */}}
{{- range .Values.extraEnvVars }}
{{- if not (has .name (list "ETCD_INITIAL_CLUSTER_STATE" "ETCD_INITIAL_CLUSTER_TOKEN")) }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that the chart's own containers share. Takes `root`, `resources`, and optionally `image`. */}}
{{- define "cairn.container" -}}
{{- $values := .root.Values -}}
{{- $name := include "cairn.name" .root -}}
image: {{ .image | default (include "cairn.image" (dict "root" .root "image" $values.image)) | quote }}
{{- with $values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
envFrom:
- configMapRef: {name: {{ $name }}-settings}
- secretRef: {name: {{ $name }}-login, optional: true}
{{- with $values.extraEnvVarsCM }}
- configMapRef: {name: {{ quote . }}}
{{- end }}
{{- with $values.extraEnvVarsSecret }}
- secretRef: {name: {{ quote . }}}
{{- end }}
env:
{{ include "cairn.variables" .root }}
{{- with (include "cairn.securityContexts" .root | fromJson).container }}
securityContext: {{ toJson . }}
{{- end }}
{{- with .resources }}
resources: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The security contexts `pod` and `container` as JSON. In Bitnami's layout, further containers do not inherit the user. */}}
{{- define "cairn.securityContexts" -}}
{{- $adapt := (((.Values.global).compatibility).openshift).adaptSecurityContext | default "auto" -}}
{{- $isOpenShift := or (eq $adapt "force") (and (eq $adapt "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
{{- $inherited := .Values._layout.isBitnami | ternary list (list "runAsUser" "runAsGroup" "runAsNonRoot" "seccompProfile") -}}
{{- $result := dict "pod" dict "container" dict -}}
{{- range $level, $context := dict "pod" .Values.podSecurityContext "container" .Values.containerSecurityContext -}}
  {{- range $key, $value := $context.enabled | ternary (omit $context "enabled") dict -}}
    {{- $isEmpty := and (not $value) (has (kindOf $value) (list "invalid" "map" "slice" "string")) -}}
    {{- if not (or $isEmpty (and $isOpenShift (has $key (list "runAsUser" "runAsGroup" "fsGroup")))) -}}
      {{- $_ := set (get $result (has $key $inherited | ternary "pod" $level)) $key $value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toJson $result -}}
{{- end -}}

{{/* A container's resources as JSON. Takes `root`, and `of`, which has `resources` and `resourcesPreset`. */}}
{{- define "cairn.resources" -}}
{{- .of.resources | default (get (.root.Files.Get "layouts.yaml" | fromYaml).presets .of.resourcesPreset) | toJson -}}
{{- end -}}

{{/* The pod's affinity as JSON. */}}
{{- define "cairn.affinity" -}}
{{- $affinity := dict -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "cairn.selector" . | fromJson)) -}}
{{- range $kind, $preset := dict "podAffinity" .Values.podAffinityPreset "podAntiAffinity" .Values.podAntiAffinityPreset -}}
  {{- if eq $preset "hard" -}}
    {{- $_ := set $affinity $kind (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) -}}
  {{- else if $preset -}}
    {{- $_ := set $affinity $kind (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term))) -}}
  {{- end -}}
{{- end -}}
{{- $nodes := .Values.nodeAffinityPreset -}}
{{- $match := dict "matchExpressions" (list (dict "key" $nodes.key "operator" "In" "values" (toStrings $nodes.values))) -}}
{{- if eq $nodes.type "hard" -}}
  {{- $_ := set $affinity "nodeAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" (list $match))) -}}
{{- else if $nodes.type -}}
  {{- $_ := set $affinity "nodeAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 1 "preference" $match))) -}}
{{- end -}}
{{- .Values.affinity | default $affinity | toJson -}}
{{- end -}}

{{/* The init containers, which may be none. */}}
{{- define "cairn.initContainers" -}}
{{- $volume := .Values._layout.volume -}}
{{- $permissions := .Values.volumePermissions -}}
{{- $user := .Values.containerSecurityContext.runAsUser -}}
{{- range .Values.initContainers }}
- {{ toJson . }}
{{- end }}
{{- if and $permissions.enabled $user }}
- name: volume-permissions
  image: {{ include "cairn.image" (dict "root" . "image" $permissions.image) | quote }}
  {{- with $permissions.image.pullPolicy }}
  imagePullPolicy: {{ . }}
  {{- end }}
  command: [chown, -R, "{{ int64 $user }}{{ with .Values.podSecurityContext.fsGroup }}:{{ int64 . }}{{ end }}", {{ $volume }}]
  securityContext: {runAsUser: 0, runAsNonRoot: false}
  resources: {{ include "cairn.resources" (dict "root" . "of" $permissions) }}
  volumeMounts: [{name: data, mountPath: {{ $volume }}}]
{{- end }}
{{- if .Values.revertImage }}
- name: revert
  command: [cairnctl, revert, --if-present, --data-dir=$(ETCD_DATA_DIR)]
  {{- include "cairn.container" (dict "root" . "resources" (include "cairn.resources" (dict "root" . "of" .Values) | fromJson)) | nindent 2 }}
  volumeMounts: [{name: data, mountPath: {{ $volume }}}]
{{- end }}
{{- end -}}
