# A StatefulSet with a fixed membership, which the maintained manifest must adopt.
apiVersion: v1
kind: Service
metadata: {name: cairn}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: cairn}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cairn}
spec:
  serviceName: cairn
  replicas: 3
  podManagementPolicy: Parallel    # no member is ready without a quorum
  selector: {matchLabels: {app: cairn}}
  template:
    metadata: {labels: {app: cairn}}
    spec:
      enableServiceLinks: false    # a service's variables could be mistaken for settings
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: cairn}}}
      containers:
      - name: cairn
        image: cairn:old
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        command:
        - etcd
        - --name=$(POD)
        - --data-dir=/data/cairn
        - --listen-client-urls=http://0.0.0.0:2379
        - --listen-peer-urls=http://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --advertise-client-urls=http://$(POD).cairn:2379
        - --initial-advertise-peer-urls=http://$(POD).cairn:2380
        - --initial-cluster=cairn-0=http://cairn-0.cairn:2380,cairn-1=http://cairn-1.cairn:2380,cairn-2=http://cairn-2.cairn:2380
        - --auto-compaction-retention=1h
        startupProbe: {httpGet: {path: /livez, port: 2381}, failureThreshold: 60}
        livenessProbe: {httpGet: {path: /livez, port: 2381}, timeoutSeconds: 15, failureThreshold: 8}
        readinessProbe: {httpGet: {path: /readyz, port: 2381}, timeoutSeconds: 15}
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
