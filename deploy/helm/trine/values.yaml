# See docs/operate/kubernetes.md. Keys are not values: deploy/helm/create-secrets stores them.

image:
  repository: trine
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# With any of these, the chart deploys only applications and their agents.
external:
  # A Trine cluster elsewhere: HOST[:PORT] of its virtual IP or balancers.
  hosts: []
  # Its CA certificate: --set-file external.ca=ca.pem
  ca: ""
  # Seats that vendors host: a Secret with the JSON files that `trine login` wrote.
  signInSecret: ""

# Deployments with the agent as a sidecar, by name. Each gets a ServiceAccount of that name.
#   cad:
#     image: registry.example.com/cad:4   # default: Trine's image
#     replicas: 2                         # default: 1, and upgrades keep a scaled count
#     strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}   # if all seats may be taken
# Also: command, args, env, envFrom, ports, resources, volumeMounts, volumes, startupProbe,
# livenessProbe, readinessProbe, terminationGracePeriodSeconds, securityContext, nodeSelector,
# tolerations, affinity, topologySpreadConstraints and priorityClassName.
applications: {}

serviceAccounts:
  # Accounts that may take seats besides those of `applications`.
  # NAMESPACE/NAME or NAMESPACE/*: application name
  allow: {}
  # Use another audience for each Trine cluster that trusts this Kubernetes cluster.
  audience: trine
  # By default, nodes get the tokens' issuer and keys from the API server. On EKS, which
  # does not serve all keys there, set both: the cluster's OIDC issuer, and ISSUER/keys.
  issuer: ""
  keysUrl: ""

agent:
  # Default: image.tag. A new sidecar restarts the application, so pin it to upgrade only servers.
  imageTag: ""
  # More variables, such as HTTPS_PROXY.
  env: []
  # The kubelet replaces a token after 80% of this time. The rest covers an API server outage.
  tokenSeconds: 86400
  # By default, requests and limits of 100m CPU and 128Mi.
  resources: {}

# A Job that enrolls the nodes and forms the cluster. It does not change a formed cluster.
bootstrap:
  enabled: true

# A pod that restarts the nodes one at a time when their image or settings change. Its Role may
# evict only those three pods. Without it, run deploy/helm/restart-nodes after an upgrade.
rollout:
  enabled: true

backup:
  # Public keys (age1...) from `trine cluster backup-key`. Backups are encrypted to them, and
  # then include the nodes' containers.
  recipients: []
  # An existing PersistentVolumeClaim. With it, a CronJob takes backups.
  claimName: ""
  # In UTC.
  schedule: "0 2 * * *"
  keep: 14
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}

# The leader fetches renewals from the portals at which tickets were activated.
sync:
  enabled: true
  # The daily reports to send: billed (of licenses that are billed by use), usage and production
  # (of all licenses), or none.
  sendReports: [billed]
  # The nodes' network policy opens these ports, for the portals or a proxy.
  ports: [443]
  # Variables for the nodes, such as HTTPS_PROXY. A NO_PROXY must list kubernetes.default.svc.
  env: []

# Form no cluster and take no backups. Nodes with empty volumes wait for deploy/helm/restore.
restore: false

node:
  ids: [1, 2, 3]
  # For a replacement node: the activation id from `trine cluster status`.
  activationId: ""
  logLevel: info
  # The [limits] table of node.example.toml.
  limits: {}
  storage:
    # rocksdb or embedded. Default: rocksdb if the image includes it.
    engine: ""
    # A StatefulSet cannot change it. The manual says how to grow the volumes.
    size: 10Gi
    className: ""
    # Node id: name of a PersistentVolumeClaim to use instead of a new one.
    existingClaims: {}
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

balancer:
  replicas: 2
  resources:
    # GKE Autopilot rejects a pod with anti-affinity and less than 500m.
    requests: {cpu: 500m, memory: 64Mi}
    limits: {memory: 512Mi}

# The balancers' Service. Clients outside Kubernetes also need networkPolicy.clients.
service:
  type: ClusterIP
  annotations: {}

console:
  enabled: true
  # Without a URL, only `kubectl port-forward` reaches the console. With one, it gets a
  # Service on port 443, and needs tlsSecret and oidc.
  url: ""
  # A Secret with tls.crt and tls.key.
  tlsSecret: ""
  oidc:
    issuer: ""
    clientId: ""
    # A Secret with the key client-secret. Omit it for a public client.
    secret: ""
    operators: []
    viewers: []
  extraArgs: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}

# Nodes accept a client's address in a PROXY header from these networks. They must
# include the balancers' pods.
podNetworks: [10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16, "fc00::/7"]
# Listen on IPv6 as well as IPv4.
ipv6: false

networkPolicy:
  enabled: true
  # Each list holds NetworkPolicy peers. Clients reach the balancers.
  clients:
    - namespaceSelector: {}
      podSelector:
        matchLabels: {trine.example/uses-licenses: "true"}
  # Operators reach the balancers and each node. The console and the bootstrap Job always do.
  operators:
    - podSelector:
        matchLabels: {trine.example/operator: "true"}
  # Monitoring reaches the health ports.
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
  # Nodes and the rollout pod call the API server. See `kubectl get endpoints kubernetes -n default`.
  apiServerPorts: [443, 6443, 8443]
  # What the namespace denies by default: ingress, egress, true for both, or false. The other
  # pods get policies for those directions. auto reads the namespace's NetworkPolicies, except
  # with `helm template` and in a release that has only agents.
  defaultDeny: auto
  # Where ingress is denied: the peers that reach console.url. Default: none.
  console: []
  # Where egress is denied: NetworkPolicy egress rules from the applications' pods to the servers
  # of `external`, or to a proxy. They replace the rules that the chart derives from external.hosts.
  agentEgress: []

# No two nodes, and no two balancers, share a value of this label. Set it to "" for a
# trial on fewer than three machines.
topologyKey: kubernetes.io/hostname
# The next three apply to Trine's own pods. `node` and `balancer` can each override them.
# Anti-affinity is added to the rule of topologyKey.
affinity: {}
priorityClassName: ""
# For nodes and balancers. The chart supplies a missing labelSelector. Default:
#   - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}
topologySpreadConstraints: []

# The rest also applies to applications.
nodeSelector: {}
tolerations: []
podAnnotations: {}
# true omits runAsUser, runAsGroup and fsGroup, which OpenShift assigns. auto detects OpenShift.
openShift: auto
# The sidecar in a parent chart's pod takes runAsNonRoot, runAsUser, runAsGroup and seccompProfile.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
