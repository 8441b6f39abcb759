{{/*
Prints a line for each change that the running cluster would not survive, or that Kubernetes would refuse after Helm has
changed other objects. These checks need `lookup`, so `helm template` skips them.
*/}}
{{- define "cairn.checks.installed" -}}
{{- $name := include "cairn.name" . -}}
{{- $namespace := include "cairn.namespace" . -}}
{{- $replicas := int .Values.replicaCount -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- /* After an orphaning delete, only the pods are left. */ -}}
{{- $pod := ($set.spec).template | default (lookup "v1" "Pod" $namespace (print $name "-0")) -}}
{{- $server := ($pod.spec).containers | default (list dict) | first -}}
{{- with include "cairn.checks.layout" (dict "root" . "server" $server) -}}
  {{ . }}
{{- else -}}
  {{- include "cairn.checks.urls" (dict "root" . "server" $server) -}}
  {{- if and .Values.revertImage $set (or (ne (int $set.spec.replicas) $replicas) (gt (int ($set.status).replicas) $replicas)) }}
    - revertImage must be unset until the release has replicaCount pods, because only Cairn's pods add and remove members
  {{- end -}}
  {{- $variables := list -}}
  {{- range $server.env }}{{ $variables = append $variables .name }}{{ end -}}
  {{- if and .Values._layout.isBitnami $server (not (has "POD_NAMESPACE" $variables)) -}}
    {{- include "cairn.checks.adoption" (dict "root" . "set" $set "server" $server) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* An upgrade under another name would delete the running StatefulSet, and found an empty cluster. */}}
{{- define "cairn.checks.layout" -}}
{{- $root := .root -}}
{{- $isBitnami := $root.Values._layout.isBitnami -}}
{{- $isInPlace := eq (.server.name | default "") $root.Values._layout.container -}}
{{- if and $root.Release.IsUpgrade (not $isInPlace) (ne $root.Values.layout "cairn") -}}
  {{- /* The headless service also outlasts an orphaning delete. */ -}}
  {{- range (lookup "v1" "Service" (include "cairn.namespace" $root) "").items -}}
    {{- $hasPeers := toJson .spec.ports | regexMatch `"(name|targetPort)":"peer"|"port":2380` -}}
    {{- if and $hasPeers (eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $root.Release.Name) -}}
      {{- $name := trimSuffix "-headless" .metadata.name -}}
      {{- if and $isBitnami (eq (toJson .spec.selector) (dict "app" .metadata.name | toJson)) }}
        - layout must be cairn, which the StatefulSet {{ .metadata.name }} has
      {{- else if and (ne $name .metadata.name) (not (and $isBitnami (eq $name (include "cairn.name" $root)))) }}
        - the StatefulSet {{ $name }} has Bitnami's layout; to keep its data, set {{ $isBitnami | ternary (print "fullnameOverride=" $name) "layout=bitnami" }}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "cairn.checks.urls" -}}
{{- $root := .root -}}
{{- $scheme := include "cairn.scheme" $root.Values.auth.client -}}
{{- $settings := lookup "v1" "ConfigMap" (include "cairn.namespace" $root) (print (include "cairn.name" $root) "-settings") -}}
{{- $wanted := include "cairn.peerUrl" $root | replace "$(SCHEME)" $scheme -}}
{{- range .server.env -}}
  {{- if and (eq .name "ETCD_INITIAL_ADVERTISE_PEER_URLS") .value -}}
    {{- $url := replace "$(SCHEME)" (dig "data" "SCHEME" $scheme $settings) .value -}}
    {{- $url = regexReplaceAllLiteral `://\$\(\w+\)` $url "://$(ETCD_NAME)" -}}
    {{- if ne $url $wanted }}
      - secureTransport cannot change for peers, nor can their names or containerPorts.peer, because the members store their URLs: they have {{ $url }}, but the values give {{ $wanted }}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The first upgrade of a release of Bitnami's chart. Takes `root`, the StatefulSet `set` and its container `server`. */}}
{{- define "cairn.checks.adoption" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $name := include "cairn.name" $root -}}
{{- $kubectl := printf "kubectl --namespace %s" (include "cairn.namespace" $root) -}}
{{- $selector := include "cairn.selector" $root | fromJson -}}
{{- if contains "prestop" (toJson (.server.lifecycle | default dict)) }}
  - each pod would remove its member when it stops; first upgrade Bitnami's chart with removeMemberOnContainerTermination=false
{{- end }}
{{- $kept := include "cairn.kept" (dict "root" $root "suffix" "" "key" "etcd-root-password") -}}
{{- if and $kept (ne (include "cairn.password" $root | default $kept) $kept) }}
  - auth.rbac.rootPassword must be unset, because it differs from the password in the secret {{ $name }}, which the members use
{{- end }}
{{- if not (or $values._layout.isPresetGiven $values.resources (.server.resources).limits) }}
  - resourcesPreset must be set, because its default would limit the memory of pods that have no limit; none keeps that
{{- end }}
{{- $unlabelled := list -}}
{{- $labels := list -}}
{{- range $key, $value := $selector }}{{ $labels = append $labels (printf "%s=%s" $key $value) }}{{ end -}}
{{- range until (int $values.replicaCount) -}}
  {{- with (lookup "v1" "Pod" (include "cairn.namespace" $root) (printf "%s-%d" $name .)).metadata -}}
    {{- if not (deepEqual (merge (dict) $selector (.labels | default dict)) (.labels | default dict)) }}{{ $unlabelled = append $unlabelled .name }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- if and .set (not .set.spec.volumeClaimTemplates) }}
  - the pods have no claims, so their data would be lost; save a snapshot, and install a new release with startFromSnapshot
{{- else if .set }}
  {{- $spec := .set.spec -}}
  {{- $differences := include "cairn.differences" (dict "root" $root "spec" $spec) | trim -}}
  {{- if ne (int $spec.replicas) (int $values.replicaCount) }}
    - replicaCount must be {{ int $spec.replicas }}, because the cluster keeps its size during the move
  {{- else if $differences }}
    - Kubernetes cannot change these fields of the StatefulSet: {{ $differences | splitList " " | join ", " }}. Correct the values, or run this command, which keeps the pods running: `{{ $kubectl }} delete statefulset {{ $name }} --cascade=orphan`
  {{- end }}
{{- end }}
{{- with $unlabelled }}
  - the services would lose the running pods; run `{{ $kubectl }} label --overwrite pod {{ join " " . }} {{ join " " $labels }}`
{{- end }}
{{- end -}}

{{/* Names the immutable fields in which the installed `spec` differs from the chart's. */}}
{{- define "cairn.differences" -}}
{{- $claim := include "cairn.claim" .root | fromYaml -}}
{{- $claims := .spec.volumeClaimTemplates -}}
{{- $old := first $claims -}}
{{- $pairs := dict
  "selector" (list .spec.selector.matchLabels (include "cairn.selector" .root | fromJson))
  "serviceName" (list .spec.serviceName (include "cairn.memberService" .root))
  "podManagementPolicy" (list .spec.podManagementPolicy "Parallel")
  "extraVolumeClaimTemplates" (list (len $claims) (add1 (len .root.Values.extraVolumeClaimTemplates)))
  "persistence.labels" (list ($old.metadata).labels $claim.metadata.labels)
  "persistence.annotations" (list ($old.metadata).annotations $claim.metadata.annotations)
  "persistence.accessModes" (list ($old.spec).accessModes $claim.spec.accessModes)
  "persistence.size" (list ((($old.spec).resources).requests).storage $claim.spec.resources.requests.storage)
  "persistence.selector" (list ($old.spec).selector $claim.spec.selector)
  "persistence.storageClass" (list ($old.spec).storageClassName $claim.spec.storageClassName) -}}
{{- range $field, $pair := $pairs }}{{ if ne (first $pair | toJson) (last $pair | toJson) }} {{ $field }}{{ end }}{{ end -}}
{{- end -}}
