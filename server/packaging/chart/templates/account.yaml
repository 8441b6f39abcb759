{{- $name := include "cairn.name" . -}}
apiVersion: v1
kind: ServiceAccount
{{ include "cairn.metadata" (dict "root" . "annotations" .Values.serviceAccount.annotations) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "cairn.metadata" (dict "root" .) }}
rules:
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
# The pods create this ConfigMap, so that it outlives the manifest as the volumes do.
- {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "cairn.metadata" (dict "root" .) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects: [{kind: ServiceAccount, name: {{ quote $name }}}]
