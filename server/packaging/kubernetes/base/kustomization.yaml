# Generated from the chart by server/packaging/build-manifests.
# Cairn as a StatefulSet, without TLS. See docs/statefulset.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [cairn.yaml]
configMapGenerator:
# The variables of the server and of cairnctl. A change restarts the pods one at a time.
- name: cairn-settings
  literals:
  - SCHEME=http
  - ETCD_DATA_DIR=/data/cairn
  - ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381
  - ETCD_AUTO_COMPACTION_RETENTION=1h
  - ETCD_AUTO_DEFRAG=true
  - ETCD_AUTO_PROMOTE=true
