# Generated from the chart by server/packaging/build-manifests.
apiVersion: v1
kind: Service
metadata:
  name: "cairn"
spec:
  clusterIP: None
  publishNotReadyAddresses: true   # members must resolve each other before they are ready
  selector: {"app":"cairn"}
  ports:
  - {name: "client", port: 2379, targetPort: 2379}
  - {name: "peer", port: 2380, targetPort: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: "cairn-client"
spec:
  type: "ClusterIP"
  selector: {"app":"cairn"}
  ports:
  - name: "client"
    port: 2379
    targetPort: 2379
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "cairn"
spec:
  maxUnavailable: 1
  selector: {matchLabels: {"app":"cairn"}}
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
# In a role, this applies to its own namespace. A pod leaves at once if that is being deleted.
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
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
  selector: {matchLabels: {"app":"cairn"}}
  template:
    metadata:
      labels: {"app":"cairn"}
    spec:
      serviceAccountName: "cairn"
      automountServiceAccountToken: true
      enableServiceLinks: false    # a service's variables could be mistaken for settings
      # For at most this time, the preStop hook holds a pod that the quorum needs.
      terminationGracePeriodSeconds: 600
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      affinity: {"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"cairn"}},"topologyKey":"kubernetes.io/hostname"}]}}
      containers:
      - name: cairn
        command: [cairnctl, pod, start]
        lifecycle: {preStop: {exec: {command: [cairnctl, pod, leave]}}}
        # An hour, because a restart does not help a pod that waits to join, and would end a restore that runs in it.
        startupProbe: {httpGet: {path: /livez, port: 2381}, periodSeconds: 2, failureThreshold: 1800, terminationGracePeriodSeconds: 30}
        livenessProbe: {"failureThreshold":8,"httpGet":{"path":"/livez","port":2381},"terminationGracePeriodSeconds":30,"timeoutSeconds":15}
        readinessProbe: {"httpGet":{"path":"/readyz","port":2381},"timeoutSeconds":15}
        image: cairn
        envFrom:
        - configMapRef: {name: cairn-settings}
        - secretRef: {name: cairn-login, optional: true}
        env:
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
        # `cairnctl backup` replays an archive here. An emptyDir would make `kubectl drain` fail.
        - {name: TMPDIR, value: /data}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn.$(POD_NAMESPACE).svc.cluster.local:2379"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn:2380"}
        securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
        ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: member, mountPath: /tls/member, readOnly: true}
        - {name: root, mountPath: /tls/root, readOnly: true}
      - name: sync
        command: [cairnctl, pod, sync]
        image: cairn
        envFrom:
        - configMapRef: {name: cairn-settings}
        - secretRef: {name: cairn-login, optional: true}
        env:
        - {name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
        - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
        # `cairnctl backup` replays an archive here. An emptyDir would make `kubectl drain` fail.
        - {name: TMPDIR, value: /data}
        - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn.$(POD_NAMESPACE).svc.cluster.local:2379"}
        - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(ETCD_NAME).cairn:2380"}
        securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
        volumeMounts:
        # This container stores the refusal of a second cluster.
        - {name: data, mountPath: /data}
        - {name: root, mountPath: /tls/root, readOnly: true}
      volumes:
      - {name: member, secret: {secretName: "cairn-member"}}
      - {name: root, secret: {secretName: "cairn-root"}}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: ["ReadWriteOnce"]
      resources: {requests: {storage: "8Gi"}}
