# Cairn as a StatefulSet, with certificates for members and clients. See docs/statefulset.md for the two secrets.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
configMapGenerator:
- name: cairn-settings
  behavior: merge
  literals:
  - SCHEME=https
  - ETCD_CERT_FILE=/tls/member/tls.crt
  - ETCD_KEY_FILE=/tls/member/tls.key
  - ETCD_TRUSTED_CA_FILE=/tls/member/ca.crt
  - ETCD_CLIENT_CERT_AUTH=true
  - ETCD_PEER_CERT_FILE=/tls/member/tls.crt
  - ETCD_PEER_KEY_FILE=/tls/member/tls.key
  - ETCD_PEER_TRUSTED_CA_FILE=/tls/member/ca.crt
  - ETCD_PEER_CLIENT_CERT_AUTH=true
  - ETCD_PEER_CERT_ALLOWED_CN=cairn-member   # a client's certificate must not open the peer port
  - ETCDCTL_CERT=/tls/root/tls.crt
  - ETCDCTL_KEY=/tls/root/tls.key
  - ETCDCTL_CACERT=/tls/root/ca.crt
patches:
- patch: |
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: cairn}
    spec:
      template:
        spec:
          containers:
          - name: cairn
            volumeMounts:
            - {name: member, mountPath: /tls/member, readOnly: true}
            - {name: root, mountPath: /tls/root, readOnly: true}
          - name: sync
            volumeMounts: [{name: root, mountPath: /tls/root, readOnly: true}]
          volumes:
          - {name: member, secret: {secretName: cairn-member}}
          - {name: root, secret: {secretName: cairn-root}}
