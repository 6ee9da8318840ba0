{{- define "trine.hasRollout" -}}
{{ if dig "enabled" true (.Values.rollout | default dict) }}true{{ end }}
{{- end }}

{{- if and (include "trine.hasRollout" .) (include "trine.hasCluster" .) }}
{{- $name := include "trine.name" . }}
{{- $labels := include "trine.labels" (list . "rollout") }}
{{- $metadata := include "trine.metadata" (list . "rollout" "rollout") }}
{{- $sets := list }}
{{- $pods := list }}
{{- range .Values.node.ids }}
{{- $sets = append $sets (printf "%s-node-%v" $name .) }}
{{- $pods = append $pods (printf "%s-node-%v-0" $name .) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }}}
---
# Not a hook, which `kubectl apply` ignores. Not a Job, which would not run again after a rollback.
apiVersion: apps/v1
kind: Deployment
metadata: {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  progressDeadlineSeconds: 1800
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{ include "trine.podAnnotations" (list . "rollout") }}
    spec:
      {{- include "trine.singlePod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      containers:
        # It has the nodes' new image, so an image that cannot be pulled stops no node.
        - name: rollout
          {{- include "trine.container" . | nindent 10 }}
          command:
            - bash
            - -c
            {{- /* Kubernetes expands $(NAME), and reads $$ as $. */}}
            - | {{- .Files.Get "files/rollout.sh" | replace "$" "$$" | trim | nindent 14 }}
            - rollout
          args: {{ concat (list .Release.Namespace (include "trine.node.revision" .)) $sets | toJson }}
          env: {{- include "trine.operatorEnv" . | nindent 12 }}
          # `helm upgrade --wait` and `kubectl rollout status` wait for this.
          startupProbe:
            exec: {command: [bash, -c, "[ -e /dev/shm/done ]"]}
            periodSeconds: 3
            failureThreshold: 100000
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: identity, mountPath: /etc/trine, readOnly: true}
      volumes:
        - name: identity
          projected:
            defaultMode: 288 # 0440
            sources:
              # For `trine cluster may-stop`. create-secrets makes it even without a console.
              - secret: {name: {{ $name }}-console}
              - configMap: {name: kube-root-ca.crt}
              - serviceAccountToken: {path: token}
{{- end }}
