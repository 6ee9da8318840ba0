# Two balancers behind one Service, which takes the place of the virtual IP.
apiVersion: v1
kind: ConfigMap
metadata:
  name: trine-balancer
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
data:
  balancer.toml: |
    listen = "0.0.0.0:22450"
    health = "0.0.0.0:22453"
    # Endpoints learn within a few seconds that a pod is leaving.
    notice_ms = 5000
    [[nodes]]
    id = 1
    client = "trine-0.trine-peer:22450"
    health = "trine-0.trine-peer:22452"
    [[nodes]]
    id = 2
    client = "trine-1.trine-peer:22450"
    health = "trine-1.trine-peer:22452"
    [[nodes]]
    id = 3
    client = "trine-2.trine-peer:22450"
    health = "trine-2.trine-peer:22452"
---
apiVersion: v1
kind: Service
metadata:
  name: trine
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
spec:
  selector: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
  ports:
    - {name: client, port: 22450, targetPort: client}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trine-balancer
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: trine-balancer
  labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
  template:
    metadata:
      labels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: trine, app.kubernetes.io/component: balancer}
      containers:
        - name: balancer
          image: trine:0.1.1
          args: [balancer, --config, /etc/trine/balancer.toml]
          ports:
            - {name: client, containerPort: 22450}
            - {name: health, containerPort: 22453}
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 1
            failureThreshold: 1
          resources:
            requests: {cpu: 200m, memory: 64Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/trine}
      volumes:
        - name: config
          configMap: {name: trine-balancer}
