# What the component copies into each workload. This pod itself is never deployed.
apiVersion: v1
kind: Pod
metadata:
  name: trine-seat
  annotations: {config.kubernetes.io/local-config: "true"}
spec:
  initContainers:
    - name: trine-launcher
      image: trine:0.2.0
      command: [cp, --remove-destination, /usr/bin/trine-run, /trine]
      securityContext: &restricted
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
        readOnlyRootFilesystem: true
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      # Equal, so that a Guaranteed pod stays so.
      resources: &resources
        requests: {cpu: 100m, memory: 128Mi}
        limits: {cpu: 100m, memory: 128Mi}
      volumeMounts: [{name: trine-launcher, mountPath: /trine}]
    - name: trine-agent
      image: trine:0.2.0
      restartPolicy: Always
      args: [agent, --state-dir, /var/lib/trine/agent]
      env:
        - {name: TRINE_HOST, valueFrom: {configMapKeyRef: {name: trine-server, key: host}}}
        - {name: TRINE_CA, value: /etc/trine/ca.pem}
        - {name: TRINE_TOKEN_FILE, value: /etc/trine/token}
        # With hostNetwork these are equal, and the agent refuses to start.
        - {name: TRINE_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: TRINE_NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
      # The kubelet's own probes cannot reach a pod's loopback address.
      startupProbe:
        exec: {command: [/usr/bin/trine-run, --probe, "tcp://127.0.0.1:22450"]}
        periodSeconds: 1
        failureThreshold: 60
      securityContext: *restricted
      resources: *resources
      volumeMounts:
        - {name: trine-identity, mountPath: /etc/trine, readOnly: true}
        - {name: trine-state, mountPath: /var/lib/trine}
  containers:
    - name: application
      env:
        - {name: CODEMETER_HOST, value: localhost}
        - {name: TRINE_RELEASE_ON_EXIT, value: "1"}
      volumeMounts: [{name: trine-launcher, mountPath: /trine, readOnly: true}]
  volumes:
    - {name: trine-launcher, emptyDir: {}}
    - {name: trine-state, emptyDir: {}}
    - name: trine-identity
      projected:
        sources:
          - configMap: {name: trine-server, items: [{key: ca.pem, path: ca.pem}]}
          # The kubelet replaces it after 80% of a day. The rest covers an API server outage.
          - serviceAccountToken: {path: token, audience: trine, expirationSeconds: 86400}
