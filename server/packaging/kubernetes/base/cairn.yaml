# Generated from the chart by server/packaging/build-manifests.
apiVersion: v1
kind: Service
metadata:
  name: "cairn"
spec:
  clusterIP: None
  publishNotReadyAddresses: true   # members must resolve each other before they are ready
  selector: {app: "cairn"}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "cairn"
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: "cairn"}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "cairn"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "cairn"
rules:
- {apiGroups: [apps], resources: [statefulsets], resourceNames: ["cairn"], verbs: [get]}
# The pods create this ConfigMap, so that it outlives the manifest as the volumes do.
- {apiGroups: [""], resources: [configmaps], resourceNames: [cairn-cluster], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "cairn"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "cairn"}
subjects: [{kind: ServiceAccount, name: "cairn"}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "cairn"
spec:
  serviceName: "cairn"
  replicas: 3
  podManagementPolicy: Parallel    # no member is ready without a quorum
  selector: {matchLabels: {app: "cairn"}}
  template:
    metadata:
      labels: {"app":"cairn"}
    spec:
      serviceAccountName: "cairn"
      enableServiceLinks: false    # a service's variables could be mistaken for settings
      # A year, because the preStop hook holds a pod for as long as the quorum needs it. Any other stop has its own limit.
      terminationGracePeriodSeconds: 31536000
      securityContext:
        runAsNonRoot: true
        fsGroup: 1000
        runAsGroup: 1000
        runAsUser: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: "cairn"}}}
      containers:
      - name: cairn
        image: cairn
        command: [cairnctl, pod, start]
        lifecycle: {preStop: {exec: {command: [cairnctl, pod, leave]}}}
        envFrom: &settings
        - configMapRef: {name: cairn-settings}
        - secretRef: {name: cairn-login, optional: true}
        env: &identity
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
        # `cairnctl backup` replays an archive here. An emptyDir would make `kubectl drain` fail.
        - {name: TMPDIR, value: /data}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn:2379"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn:2380"}
        securityContext: &restricted
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        # A year too: a restart does not help a pod that waits to join, and would end a restore that runs in it.
        startupProbe: {httpGet: {path: /livez, port: 2381}, periodSeconds: 2, failureThreshold: 15768000}
        livenessProbe: {httpGet: {path: /livez, port: 2381}, timeoutSeconds: 15, failureThreshold: 8}
        readinessProbe: {httpGet: {path: /readyz, port: 2381}, timeoutSeconds: 15}
        volumeMounts:
        - {name: data, mountPath: /data}
      - name: sync
        image: cairn
        command: [cairnctl, pod, sync]
        envFrom: *settings
        env: *identity
        securityContext: *restricted
        volumeMounts:
        # This container stores the refusal of a second cluster.
        - {name: data, mountPath: /data}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: ["ReadWriteOnce"]
      resources: {requests: {storage: "8Gi"}}
