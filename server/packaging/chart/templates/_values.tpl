{{/*
Completes and checks .Values, once. Every template begins with this. Afterwards, .Values._layout is the entry of layouts.yaml.
The defaults are applied here, because `helm upgrade --reuse-values` omits those that the installed chart lacked.
*/}}
{{- define "cairn.prepare" -}}
{{- if not .Values._layout -}}
  {{- $name := .Values.layout | default "cairn" | toString -}}
  {{- if not (has $name (list "cairn" "bitnami")) }}{{ fail "layout must be cairn or bitnami" }}{{ end -}}
  {{- $layout := get (.Files.Get "layouts.yaml" | fromYaml) $name -}}
  {{- $_ := set $layout "isBitnami" (eq $name "bitnami") -}}
  {{- $_ = set $layout "isPresetGiven" (not (empty .Values.resourcesPreset)) -}}
  {{- $_ = set .Values "_layout" $layout -}}
  {{- $rbac := (.Values.auth).rbac | default dict -}}
  {{- /* A forgotten value must not leave the cluster open. */ -}}
  {{- range list "create" "enabled" }}{{ if kindIs "invalid" (index $rbac .) }}{{ $_ = unset $rbac . }}{{ end }}{{ end -}}
  {{- if or $rbac.enabled (and (hasKey $rbac "enabled") (not (hasKey $rbac "create"))) -}}
    {{- $_ = set $rbac "create" $rbac.enabled -}}
  {{- end -}}

  {{- $defaults := $layout.values -}}
  {{- include "cairn.fill" (list $defaults (.Files.Get "defaults.yaml" | fromYaml)) -}}
  {{- include "cairn.fill" (list .Values $defaults) -}}
  {{- $walk := dict "root" . "rules" (.Files.Get "rules.yaml" | fromYaml) "values" .Values "defaults" $defaults "prefix" "" -}}
  {{- $problems := print (include "cairn.walk" $walk) (include "cairn.checks" .) | trim -}}
  {{- with $problems | default (include "cairn.checks.installed" . | trim) -}}
    {{- fail (printf "nothing was changed, because of these values:\n%s" (regexReplaceAll `\s*\n\s*` . "\n")) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes two maps, and copies from the second what the first lacks. Null means no text, false or no ID, and else the default. */}}
{{- define "cairn.fill" -}}
{{- $values := first . -}}
{{- $empty := dict "string" "" "bool" false -}}
{{- range $key, $default := last . -}}
  {{- $value := index $values $key -}}
  {{- if not (hasKey $values $key) -}}
    {{- $_ := set $values $key $default -}}
  {{- else if and (kindIs "map" $value) (kindIs "map" $default) -}}
    {{- include "cairn.fill" (list $value $default) -}}
  {{- else if and (kindIs "invalid" $value) (not (has $key (list "runAsUser" "runAsGroup" "fsGroup"))) -}}
    {{- $_ := set $values $key (hasKey $empty (kindOf $default) | ternary (get $empty (kindOf $default)) $default) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Applies rules.yaml to a map, and prints a line for each problem. A wrong value is reset, so that the other checks can run. */}}
{{- define "cairn.walk" -}}
{{- range $key, $value := omit .values "_layout" -}}
  {{- $path := print $.prefix $key -}}
  {{- $default := index $.defaults $key -}}
  {{- $fixed := index $.rules.fixed $path -}}
  {{- if or (has $path $.rules.ignored) (kindIs "invalid" $value) (eq $path "global") -}}
  {{- else if $fixed -}}
    {{- if and (or $value $fixed.only) (ne (toJson $value) (toJson $fixed.only)) }}
      - {{ $path }} must be {{ $fixed.only | default "unset" }}, because {{ $fixed.why }}
    {{- end -}}
  {{- else if not (hasKey $.defaults $key) -}}
    {{- /* A parent chart keeps its own values beside these. */ -}}
    {{- if and (not (has (trimSuffix "." $.prefix) $.rules.open)) (or $.root.Chart.IsRoot $.prefix) }}
      - {{ $path }} is not a value of this chart
    {{- end -}}
  {{- else if and (kindIs "map" $default) $default (kindIs "map" $value) -}}
    {{- $inner := dict "root" $.root "rules" $.rules "values" $value "defaults" $default "prefix" (print $path ".") -}}
    {{- if not (has (trimSuffix "." $.prefix) $.rules.open) }}{{ include "cairn.walk" $inner }}{{ end -}}
  {{- else if and $.root.Chart.IsRoot $.root.Values._layout.isBitnami (regexMatch `(include|template) +\\"(common|etcd)\.` (toJson $value)) }}
    - {{ $path }} calls a helper of Bitnami's chart, which this chart lacks; write its result instead
    {{- $_ := set $.values $key $default -}}
  {{- else -}}
    {{- if and $.root.Values._layout.isBitnami (not (has $path $.rules.literal)) -}}
      {{- $value = (include "cairn.evaluate" (dict "root" $.root "value" $value "default" $default) | fromJson).value -}}
    {{- end -}}
    {{- $expected := include "cairn.expected" (dict "value" $value "default" $default "pattern" (index $.rules.patterns $path)) -}}
    {{- $_ := set $.values $key (empty $expected | ternary $value $default) -}}
    {{- with $expected }}
      - {{ $path }} must be {{ . }}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Says what a value should be, unless it is that. Takes `value`, `default` and `pattern`. A default of null is a Boolean's. */}}
{{- define "cairn.expected" -}}
{{- $kinds := dict "map" "a map" "slice" "a list" "string" "text in quotes" "bool" "true or false" "invalid" "true or false" -}}
{{- $pattern := .pattern -}}
{{- if and (not $pattern) (kindIs "float64" .default) }}{{ $pattern = dict "match" "[0-9]+" "about" "a number" }}{{ end -}}
{{- if $pattern -}}
  {{- if not (regexMatch (printf "^(%s)$" $pattern.match) (include "cairn.text" .value)) }}{{ $pattern.about }}{{ end -}}
{{- else if ne (get $kinds (kindOf .default)) (get $kinds (kindOf .value)) -}}
  {{- /* Helm's users write an empty list as an empty map, and the reverse. */ -}}
  {{- if or .value (not (has (kindOf .default) (list "map" "slice"))) .default }}{{ get $kinds (kindOf .default) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Evaluates a value as a template, and prints it as the entry `value` of a JSON object. A text may stand for a list or a map. */}}
{{- define "cairn.evaluate" -}}
{{- $value := .value -}}
{{- if kindIs "slice" $value -}}
  {{- $items := list -}}
  {{- range $value -}}
    {{- $items = append $items (include "cairn.evaluate" (dict "root" $.root "value" . "default" .) | fromJson).value -}}
  {{- end -}}
  {{- $value = $items -}}
{{- else if and (kindIs "map" $value) (contains "{{" (toYaml $value)) -}}
  {{- $value = tpl (toYaml $value) .root | fromYaml -}}
{{- else if and (kindIs "string" $value) $value -}}
  {{- if contains "{{" $value }}{{ $value = tpl $value .root }}{{ end -}}
  {{- if has (kindOf .default) (list "map" "slice") }}{{ $value = (print "value:" (nindent 2 $value) | fromYaml).value | default $value }}{{ end -}}
{{- end -}}
{{- toJson (dict "value" $value) -}}
{{- end -}}
