{{- $claim := .Values.disasterRecovery.pvc -}}
{{- if and .Values.disasterRecovery.enabled (not $claim.existingClaim) -}}
# The backups outlive the release, as the members' volumes do.
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "cairn.metadata" (dict "root" . "suffix" "-backups" "annotations" (dict "helm.sh/resource-policy" "keep")) }}
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: {{ quote $claim.size }}}}
  {{- with include "cairn.storageClass" (dict "root" . "class" $claim.storageClassName) }}
  {{ . }}
  {{- end }}
{{- end }}
