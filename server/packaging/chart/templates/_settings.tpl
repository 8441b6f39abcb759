{{/* The variables of the server and of cairnctl, with one quoted value on each line. */}}
{{- define "cairn.settings" -}}
SCHEME: {{ include "cairn.scheme" .Values.auth.client | quote }}
ETCD_DATA_DIR: {{ quote .Values._layout.dataDir }}
ETCD_LISTEN_METRICS_URLS: "http://0.0.0.0:{{ int .Values.containerPorts.metrics }}"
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
{{- $token := .Values.auth.token }}
{{- if include "cairn.tokenSecret" . }}
ETCD_AUTH_TOKEN: "jwt,priv-key={{ .Values._layout.tokenDir }}/{{ $token.privateKey.filename }},sign-method={{ $token.signMethod }}{{ with $token.ttl }},ttl={{ . }}{{ end }}"
{{- else if and .Values._layout.isBitnami $token.enabled (not $token.type) $token.ttl }}
{{- /* Simple tokens stand in for the JWTs of Bitnami's default. */}}
{{- $start := toDate "2006" "2000" }}
ETCD_AUTH_TOKEN_TTL: {{ sub (dateModify $token.ttl $start | unixEpoch) (unixEpoch $start) | max 1 | quote }}
{{- end }}
{{- if .Values._layout.isBitnami }}
{{- include "cairn.settings.bitnamiTls" . }}
{{- else if .Values.auth.client.secureTransport }}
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

{{/* Each port has its own secret, and cairnctl presents the server's certificate. Without a CA, it cannot check the others. */}}
{{- define "cairn.settings.bitnamiTls" -}}
{{- range $port, $prefix := dict "client" "ETCD_" "peer" "ETCD_PEER_" }}
{{- $tls := get $.Values.auth $port }}
{{- $files := print "/opt/bitnami/etcd/certs/" $port }}
{{- $ca := and (not $tls.useAutoTLS) ($tls.caFilename | default (and $tls.enableAuthentication "ca.crt")) }}
{{- if $tls.secureTransport }}
{{- if $tls.useAutoTLS }}
{{ $prefix }}AUTO_TLS: "true"
{{- else }}
{{ $prefix }}CERT_FILE: "{{ $files }}/{{ $tls.certFilename }}"
{{ $prefix }}KEY_FILE: "{{ $files }}/{{ $tls.certKeyFilename }}"
{{- end }}
{{- if $ca }}
{{ $prefix }}TRUSTED_CA_FILE: "{{ $files }}/{{ $ca }}"
{{ $prefix }}CLIENT_CERT_AUTH: {{ quote $tls.enableAuthentication }}
{{- end }}
{{- if eq $port "peer" }}
{{- with $tls.commonName }}
ETCD_PEER_CERT_ALLOWED_CN: {{ quote . }}
{{- end }}
{{- else if $ca }}
ETCDCTL_CERT: "{{ $files }}/{{ $tls.certFilename }}"
ETCDCTL_KEY: "{{ $files }}/{{ $tls.certKeyFilename }}"
ETCDCTL_CACERT: "{{ $files }}/{{ $ca }}"
{{- else }}
ETCDCTL_INSECURE_TRANSPORT: "false"
ETCDCTL_INSECURE_SKIP_TLS_VERIFY: "true"
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Converts a schedule to the form of --backup-schedule. Prints nothing if it has no such form. */}}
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
{{- end -}}
{{- end -}}
