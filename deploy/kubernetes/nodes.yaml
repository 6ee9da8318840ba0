# Three nodes, each with its own disk, on three machines.
#
# Needs a Secret `trine-node-tls` with ca.pem and, for each pod, its pair
# (node-1.pem, node-1.key and so on, as `trine pki` makes them) and 32 random
# bytes to which its container is sealed, because a pod moves from host to host
# (`head -c 32 /dev/urandom > container-1.key` and so on), and a Secret
# `trine-trust` with vendor.root. See docs/operate/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: trine-peer
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
spec:
  clusterIP: None
  # Nodes find one another before they are ready: they are ready only together.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
  ports:
    - {name: client, port: 22450}
    - {name: peer, port: 22451}
    - {name: health, port: 22452}
---
# One file for each pod: they differ in id and certificate.
apiVersion: v1
kind: ConfigMap
metadata:
  name: trine-node
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
data:
  trine-0.toml: |
    id = 1
    data = "/var/lib/trine/node"
    [listen]
    client = "0.0.0.0:22450"
    peer = "0.0.0.0:22451"
    health = "0.0.0.0:22452"
    [[members]]
    id = 1
    peer = "trine-0.trine-peer:22451"
    client = "trine-0.trine-peer:22450"
    [[members]]
    id = 2
    peer = "trine-1.trine-peer:22451"
    client = "trine-1.trine-peer:22450"
    [[members]]
    id = 3
    peer = "trine-2.trine-peer:22451"
    client = "trine-2.trine-peer:22450"
    [tls]
    ca = "tls/ca.pem"
    cert = "tls/node-1.pem"
    key = "tls/node-1.key"
    [container]
    key_file = "tls/container-1.key"
    [proxy]
    # Where the balancers' pods get their addresses from.
    trusted = ["10.244.0.0/16"]
    [storage]
    engine = "rocksdb"
    [trust]
    vendor_roots = ["trust/vendor.root"]
    [log]
    format = "json"
  trine-1.toml: |
    id = 2
    data = "/var/lib/trine/node"
    [listen]
    client = "0.0.0.0:22450"
    peer = "0.0.0.0:22451"
    health = "0.0.0.0:22452"
    [[members]]
    id = 1
    peer = "trine-0.trine-peer:22451"
    client = "trine-0.trine-peer:22450"
    [[members]]
    id = 2
    peer = "trine-1.trine-peer:22451"
    client = "trine-1.trine-peer:22450"
    [[members]]
    id = 3
    peer = "trine-2.trine-peer:22451"
    client = "trine-2.trine-peer:22450"
    [tls]
    ca = "tls/ca.pem"
    cert = "tls/node-2.pem"
    key = "tls/node-2.key"
    [container]
    key_file = "tls/container-2.key"
    [proxy]
    # Where the balancers' pods get their addresses from.
    trusted = ["10.244.0.0/16"]
    [storage]
    engine = "rocksdb"
    [trust]
    vendor_roots = ["trust/vendor.root"]
    [log]
    format = "json"
  trine-2.toml: |
    id = 3
    data = "/var/lib/trine/node"
    [listen]
    client = "0.0.0.0:22450"
    peer = "0.0.0.0:22451"
    health = "0.0.0.0:22452"
    [[members]]
    id = 1
    peer = "trine-0.trine-peer:22451"
    client = "trine-0.trine-peer:22450"
    [[members]]
    id = 2
    peer = "trine-1.trine-peer:22451"
    client = "trine-1.trine-peer:22450"
    [[members]]
    id = 3
    peer = "trine-2.trine-peer:22451"
    client = "trine-2.trine-peer:22450"
    [tls]
    ca = "tls/ca.pem"
    cert = "tls/node-3.pem"
    key = "tls/node-3.key"
    [container]
    key_file = "tls/container-3.key"
    [proxy]
    # Where the balancers' pods get their addresses from.
    trusted = ["10.244.0.0/16"]
    [storage]
    engine = "rocksdb"
    [trust]
    vendor_roots = ["trust/vendor.root"]
    [log]
    format = "json"
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trine-node
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
spec:
  # Two of three are the quorum.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trine
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
spec:
  serviceName: trine-peer
  replicas: 3
  # All three must be up to form the cluster; updates still go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
    spec:
      automountServiceAccountToken: false
      # A drain takes up to 10 s, a handover of leadership up to 2 s before it.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: node}
      containers:
        - name: node
          image: trine:0.1.1
          args: [node, --config, /etc/trine/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: client, containerPort: 22450}
            - {name: peer, containerPort: 22451}
            - {name: health, containerPort: 22452}
          # Alive is not ready: a node without a quorum must not be restarted.
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
            - {name: config, mountPath: /etc/trine}
            - {name: tls, mountPath: /etc/trine/tls}
            - {name: trust, mountPath: /etc/trine/trust}
      volumes:
        - name: config
          configMap: {name: trine-node}
        - name: tls
          # 288 is 0440 in decimal: keys are readable by the group of fsGroup.
          secret: {secretName: trine-node-tls, defaultMode: 288}
        - name: trust
          secret: {secretName: trine-trust}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources: {requests: {storage: 10Gi}}
