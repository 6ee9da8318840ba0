{{- if not .Values.external.hosts }}
{{- $name := include "trine.name" . }}
{{- if gt (len $name) 42 }}{{ fail "use a release name of at most 36 characters" }}{{ end }}
{{- $labels := include "trine.labels" (list . "node") }}
# It needs no role: every service account may read the API server's public keys.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "trine.metadata" (list . "node" "node") | nindent 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "trine.metadata" (list . "node" "node") | nindent 2 }}
spec:
  minAvailable: 2
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- range $id := .Values.node.ids }}
{{- $metadata := include "trine.metadata" (list $ "node" (printf "node-%v" $id)) }}
{{- $selector := printf "%s\ntrine.example/node: %s" $labels (quote $id) }}
{{- $claim := get $.Values.node.storage.existingClaims (toString $id) }}
---
apiVersion: v1
kind: Service
metadata: {{- $metadata | nindent 2 }}
spec:
  # Nodes become ready only after they have reached each other.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 22450}
    - {name: peer, port: 22451}
    - {name: health, port: 22452}
---
# One StatefulSet for each node, because the pods of one set would share their Secrets.
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- $metadata | nindent 2 }}
spec:
  serviceName: {{ $name }}-node-{{ $id }}
  replicas: 1
  # Otherwise an upgrade would restart all three nodes at once.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "trine.pod" $ | nindent 6 }}
      {{- include "trine.antiAffinity" (list $ "node") | nindent 6 }}
      serviceAccountName: {{ $name }}-node
      containers:
        - name: node
          {{- include "trine.container" $ | nindent 10 }}
          args: [node, --config, /etc/trine/node-{{ $id }}.toml]
          ports:
            - {name: client, containerPort: 22450}
            - {name: peer, containerPort: 22451}
            - {name: health, containerPort: 22452}
          {{- include "trine.probes" $ | nindent 10 }}
          resources: {{ toJson $.Values.node.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trine}
            - {name: config, mountPath: /etc/trine, readOnly: true}
      volumes:
        - name: config
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: {name: {{ $name }}-node}
              - secret: {name: {{ $name }}-node-{{ $id }}}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: kubernetes/ca.crt}]
              - serviceAccountToken: {path: kubernetes/token}
  {{- if $claim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ quote $claim }}}
  {{- else }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        # ReadWriteOncePod skips fsGroup before Kubernetes 1.32. The node locks its directory.
        accessModes: [ReadWriteOnce]
        {{- with $.Values.node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $.Values.node.storage.size }}}
  {{- end }}
{{- end }}
{{- end }}
