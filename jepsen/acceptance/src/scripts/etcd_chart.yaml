{{- /*
Runs etcd with the names, labels, paths and secrets that Bitnami's chart gives the release `shop`. Without the value
isCurrent, the selector is that of an old version, which Kubernetes cannot change.
*/ -}}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" "shop" -}}
{{- if .Values.isCurrent }}{{ $_ := set $labels "app.kubernetes.io/component" "etcd" }}{{ end -}}
{{- $domain := "shop-etcd-headless.default.svc.cluster.local" -}}
{{- $members := list -}}
{{- range until 3 }}{{ $members = append $members (printf "shop-etcd-%d=https://shop-etcd-%d.%s:2380" . . $domain) }}{{ end -}}
{{- $key := lookup "v1" "Secret" "default" "shop-etcd-jwt-token" | dig "data" "jwt-token.pem" "" -}}
apiVersion: v1
kind: Secret
metadata: {name: shop-etcd}
data: {etcd-root-password: {{ b64enc "generated" }}}
---
apiVersion: v1
kind: Secret
metadata: {name: shop-etcd-jwt-token}
data: {jwt-token.pem: {{ $key | default (genPrivateKey "rsa" | b64enc) }}}
---
apiVersion: v1
kind: Service
metadata: {name: shop-etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ toJson $labels }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
---
apiVersion: v1
kind: Service
metadata: {name: shop-etcd}
spec:
  selector: {{ toJson $labels }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop-etcd}
spec:
  serviceName: shop-etcd-headless
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ toJson $labels }}}
  template:
    metadata: {labels: {{ toJson $labels }}}
    spec:
      serviceAccountName: default
      automountServiceAccountToken: false
      securityContext: {fsGroup: 1001}
      containers:
      - name: etcd
        image: registry.test/etcd:real
        command: [etcd]
        securityContext: {runAsUser: 1001, runAsGroup: 1001}
        ports: [{name: client, containerPort: 2379}, {name: peer, containerPort: 2380}]
        readinessProbe: {httpGet: {path: /health, port: 9090}, timeoutSeconds: 5}
        env:
        - {name: MY_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: ETCD_NAME, value: $(MY_POD_NAME)}
        - {name: ETCD_DATA_DIR, value: /bitnami/etcd/data}
        - {name: ETCD_AUTH_TOKEN, value: "jwt,priv-key=/opt/bitnami/etcd/certs/token/jwt-token.pem,sign-method=RS256,ttl=10m"}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "https://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "https://0.0.0.0:2380"}
        - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:9090"}
        - name: ETCD_ADVERTISE_CLIENT_URLS
          value: https://$(MY_POD_NAME).{{ $domain }}:2379,https://shop-etcd.default.svc.cluster.local:2379
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "https://$(MY_POD_NAME).{{ $domain }}:2380"}
        - {name: ETCD_INITIAL_CLUSTER, value: {{ join "," $members | quote }}}
        {{- range $port, $prefix := dict "client" "ETCD_" "peer" "ETCD_PEER_" }}
        - {name: {{ $prefix }}CERT_FILE, value: /opt/bitnami/etcd/certs/{{ $port }}/tls.crt}
        - {name: {{ $prefix }}KEY_FILE, value: /opt/bitnami/etcd/certs/{{ $port }}/tls.key}
        - {name: {{ $prefix }}TRUSTED_CA_FILE, value: /opt/bitnami/etcd/certs/{{ $port }}/ca.crt}
        - {name: {{ $prefix }}CLIENT_CERT_AUTH, value: "true"}
        {{- end }}
        volumeMounts:
        - {name: data, mountPath: /bitnami/etcd}
        - {name: etcd-jwt-token, mountPath: /opt/bitnami/etcd/certs/token}
        - {name: etcd-client-certs, mountPath: /opt/bitnami/etcd/certs/client}
        - {name: etcd-peer-certs, mountPath: /opt/bitnami/etcd/certs/peer}
      volumes:
      - {name: etcd-jwt-token, secret: {secretName: shop-etcd-jwt-token}}
      - {name: etcd-client-certs, secret: {secretName: shop-tls}}
      - {name: etcd-peer-certs, secret: {secretName: shop-tls}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
