{{- include "cairn.prepare" . -}}
{{- $claim := .Values.disasterRecovery.pvc -}}
{{- $name := print (include "cairn.name" .) .Values._layout.backupClaim -}}
{{- if and .Values.disasterRecovery.enabled (not $claim.existingClaim) (eq (include "cairn.backupClaim" .) $name) -}}
# The backups outlive the release, as the members' volumes do.
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "cairn.metadata" (dict "root" . "name" $name "annotations" (dict "helm.sh/resource-policy" "keep")) }}
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: {{ include "cairn.text" $claim.size | quote }}}}
  {{- if .Values._layout.isBitnami }}
  storageClassName: {{ quote $claim.storageClassName }}
  {{- else }}
  {{ include "cairn.storageClass" (dict "root" . "class" $claim.storageClassName) }}
  {{- end }}
{{- end }}
