{{- include "cairn.prepare" . -}}
{{- $name := include "cairn.name" . -}}
{{- $account := .Values.serviceAccount -}}
{{- if $account.create -}}
apiVersion: v1
kind: ServiceAccount
{{ include "cairn.metadata" (dict "root" . "name" $account.name "labels" $account.labels "annotations" $account.annotations) }}
{{- if not $account.automountServiceAccountToken }}
automountServiceAccountToken: false
{{- end }}
---
{{ end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "cairn.metadata" (dict "root" .) }}
rules:
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
# In a role, this applies to its own namespace. A pod leaves at once if that is being deleted.
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
# The pods create this ConfigMap, so that it outlives the manifest as the volumes do.
- {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "cairn.metadata" (dict "root" .) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{kind: ServiceAccount, name: {{ include "cairn.account" . | quote }}}]
