{{/* The variables of the server and of cairnctl, with one quoted value on each line. */}}
{{- define "cairn.settings" -}}
SCHEME: {{ if .Values.auth.client.secureTransport }}"https"{{ else }}"http"{{ end }}
ETCD_DATA_DIR: "/data/cairn"
ETCD_LISTEN_METRICS_URLS: "http://0.0.0.0:2381"
{{- with .Values.autoCompactionMode }}
ETCD_AUTO_COMPACTION_MODE: {{ quote . }}
{{- end }}
{{- with include "cairn.text" .Values.autoCompactionRetention }}
ETCD_AUTO_COMPACTION_RETENTION: {{ quote . }}
{{- end }}
ETCD_AUTO_DEFRAG: "true"
{{- /* Pods join as learners. */}}
ETCD_AUTO_PROMOTE: "true"
{{- with .Values.logLevel }}
ETCD_LOG_LEVEL: {{ quote . }}
{{- end }}
{{- if .Values.auth.client.secureTransport }}
{{ include "cairn.settings.tls" . }}
{{- end }}
{{- if .Values.disasterRecovery.enabled }}
ETCD_BACKUP_DIR: "/backups/{{ include "cairn.name" . }}"
ETCD_BACKUP_SCHEDULE: {{ include "cairn.schedule" .Values.disasterRecovery.cronjob.schedule | quote }}
ETCD_BACKUP_KEEP: {{ include "cairn.text" .Values.disasterRecovery.cronjob.snapshotHistoryLimit | quote }}
{{- end }}
{{- with .Values.archive.url }}
ETCD_ARCHIVE_URL: {{ quote . }}
ETCD_ARCHIVE_KEY_FILE: "/archive/key"
{{- if hasPrefix "s3:" . }}
ETCD_ARCHIVE_CREDENTIALS: {{ quote $.Values.archive.credentials }}
{{- end }}
{{- with $.Values.archive.retention }}
ETCD_ARCHIVE_RETENTION: {{ quote . }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "cairn.settings.tls" -}}
{{- $client := .Values.auth.client -}}
{{- $peer := .Values.auth.peer -}}
{{- $peerFiles := empty $peer.existingSecret | ternary "/tls/member" "/tls/peer" -}}
ETCD_CERT_FILE: "/tls/member/{{ $client.certFilename }}"
ETCD_KEY_FILE: "/tls/member/{{ $client.certKeyFilename }}"
ETCD_PEER_CERT_FILE: "{{ $peerFiles }}/{{ $peer.certFilename }}"
ETCD_PEER_KEY_FILE: "{{ $peerFiles }}/{{ $peer.certKeyFilename }}"
ETCD_PEER_TRUSTED_CA_FILE: "{{ $peerFiles }}/{{ $peer.caFilename }}"
ETCD_PEER_CLIENT_CERT_AUTH: "true"
{{- /* A client's certificate must not open the peer port. */}}
ETCD_PEER_CERT_ALLOWED_CN: {{ $peer.commonName | default (printf "%s-member" (include "cairn.name" .)) | quote }}
{{- if $client.enableAuthentication }}
ETCD_TRUSTED_CA_FILE: "/tls/member/{{ $client.caFilename }}"
ETCD_CLIENT_CERT_AUTH: "true"
ETCDCTL_CERT: "/tls/root/{{ $client.certFilename }}"
ETCDCTL_KEY: "/tls/root/{{ $client.certKeyFilename }}"
ETCDCTL_CACERT: "/tls/root/{{ $client.caFilename }}"
{{- else }}
ETCDCTL_CACERT: "/tls/member/{{ $client.caFilename }}"
{{- end }}
{{- end -}}

{{/* Converts a schedule to the form of --backup-schedule. */}}
{{- define "cairn.schedule" -}}
{{- $fields := splitList " " . -}}
{{- if regexMatch `^(([1-9][0-9]*[hms])+|([01][0-9]|2[0-3]):[0-5][0-9])$` . -}}
  {{- . -}}
{{- else if regexMatch `^\*/[1-9][0-9]? \* \* \* \*$` . -}}
  {{- first $fields | trimPrefix "*/" }}m
{{- else if regexMatch `^0 \* \* \* \*$` . -}}
  1h
{{- else if regexMatch `^0 \*/[1-9][0-9]? \* \* \*$` . -}}
  {{- index $fields 1 | trimPrefix "*/" }}h
{{- else if regexMatch `^[0-5]?[0-9] ([01]?[0-9]|2[0-3]) \* \* \*$` . -}}
  {{- printf "%02d:%02d" (index $fields 1 | atoi) (first $fields | atoi) -}}
{{- else -}}
  {{- fail (printf "disasterRecovery.cronjob.schedule %q must be an interval such as 6h or \"*/30 * * * *\", or a time of day such as 02:30 or \"30 2 * * *\"" .) -}}
{{- end -}}
{{- end -}}
