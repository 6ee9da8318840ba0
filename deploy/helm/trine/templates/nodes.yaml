{{/* The spec of a node's pod, up to its data volume. Takes (list $ ID IDS). */}}
{{- define "trine.node.pod" -}}
{{- $root := first . }}
{{- $id := index . 1 }}
{{- $name := include "trine.name" $root }}
{{- /* A node that is being replaced does not count, so that the new one can take its zone. */}}
{{- $members := dict "key" "trine.example/node" "operator" "In" "values" (toStrings (last .)) }}
{{- $selector := dict "matchLabels" (include "trine.labels" (list $root "node") | fromYaml) "matchExpressions" (list $members) }}
{{- include "trine.replicatedPod" (list $root "node" (dict "labelSelector" $selector)) }}
serviceAccountName: {{ $name }}-node
{{- if $root.Values.restore }}
# On an empty volume, waits until deploy/helm/restore sends the node's part of the backup.
initContainers:
  - name: restore
    {{- include "trine.container" $root | nindent 4 }}
    command:
      - bash
      - -ec
      - |
        [ ! -e /var/lib/trine/node/container ] || exit 0
        read -r part
        [ "$part" = none ] || trine node prepare-restore - --config /etc/trine/node-{{ $id }}.toml <<<"$part"
    stdin: true
    resources: {{ toJson $root.Values.node.resources }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/trine}
      - {name: config, mountPath: /etc/trine, readOnly: true}
{{- end }}
containers:
  - name: node
    {{- include "trine.container" $root | nindent 4 }}
    args: [node, --config, /etc/trine/node-{{ $id }}.toml]
    {{- with ($root.Values.sync).env }}
    {{- /* For the API server. NO_PROXY, if it is given, takes precedence. */}}
    env: {{ append . (dict "name" "no_proxy" "value" "kubernetes.default.svc") | toJson }}
    {{- end }}
    ports:
      - {name: client, containerPort: 22450}
      - {name: peer, containerPort: 22451}
      - {name: health, containerPort: 22452}
    {{- include "trine.probes" $root | nindent 4 }}
    resources: {{ toJson $root.Values.node.resources }}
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
{{- end }}

{{/*
Changes when the nodes need a restart. It omits node.ids and node.activationId, because the two
remaining nodes must keep running while the third is replaced.
*/}}
{{- define "trine.node.revision" -}}
{{ print (include "trine.node.pod" (list . 0 list)) (include "trine.node.settings" .) (toJson .Values.podAnnotations) | sha256sum | trunc 16 }}
{{- end }}

{{- if include "trine.hasCluster" . }}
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
  # Without a quorum no pod is ready, and the default policy would block every drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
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
  # Otherwise an upgrade would restart all three nodes at once. See rollout.yaml.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
      annotations: {{ merge (dict "trine.example/revision" (include "trine.node.revision" $)) $.Values.podAnnotations | toJson }}
    spec:
      {{- include "trine.node.pod" (list $ $id $.Values.node.ids) | nindent 6 }}
  {{- if $claim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ quote $claim }}}
  {{- else }}
  volumeClaimTemplates:
    # The API server adds apiVersion and kind, and Argo CD would report that as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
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
