# Generated from the chart by server/packaging/build-manifests.
# Cairn as a StatefulSet, with certificates for members and clients. See docs/statefulset.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [cairn.yaml]
configMapGenerator:
# The variables of the server and of cairnctl. A change restarts the pods one at a time.
- name: cairn-settings
  literals:
  - SCHEME=https
  - ETCD_DATA_DIR=/data/cairn
  - ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381
  - ETCD_AUTO_COMPACTION_RETENTION=1h
  - ETCD_AUTO_DEFRAG=true
  - ETCD_AUTO_PROMOTE=true
  - ETCD_CERT_FILE=/tls/member/tls.crt
  - ETCD_KEY_FILE=/tls/member/tls.key
  - ETCD_PEER_CERT_FILE=/tls/member/tls.crt
  - ETCD_PEER_KEY_FILE=/tls/member/tls.key
  - ETCD_PEER_TRUSTED_CA_FILE=/tls/member/ca.crt
  - ETCD_PEER_CLIENT_CERT_AUTH=true
  - ETCD_PEER_CERT_ALLOWED_CN=cairn-member
  - ETCD_TRUSTED_CA_FILE=/tls/member/ca.crt
  - ETCD_CLIENT_CERT_AUTH=true
  - ETCDCTL_CERT=/tls/root/tls.crt
  - ETCDCTL_KEY=/tls/root/tls.key
  - ETCDCTL_CACERT=/tls/root/ca.crt
