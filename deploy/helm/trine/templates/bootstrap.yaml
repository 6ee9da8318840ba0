{{- define "trine.bootstrap.pod" -}}
metadata:
  labels: {{- include "trine.labels" (list . "bootstrap") | nindent 4 }}
  annotations: {{ toJson .Values.podAnnotations }}
spec:
  {{- include "trine.singlePod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: bootstrap
      {{- include "trine.container" . | nindent 6 }}
      args: [cluster, form, --host, {{ include "trine.nodeHosts" . | quote }}, --dir, /etc/trine, --wait, 10m]
      env: {{- include "trine.operatorEnv" . | nindent 8 }}
      resources:
        requests: {cpu: 50m, memory: 32Mi}
        limits: {memory: 128Mi}
      volumeMounts:
        - {name: identity, mountPath: /etc/trine, readOnly: true}
  volumes:
    - name: identity
      secret: {secretName: {{ include "trine.name" . }}-bootstrap, defaultMode: 288}
{{- end }}

{{- if and .Values.bootstrap.enabled (not .Values.restore) (include "trine.hasCluster" .) }}
{{- $pod := include "trine.bootstrap.pod" . }}
# Not a hook: with --wait, hooks run after the pods are ready, and they need this Job first.
# A Job's pod is immutable, so the name changes with it.
apiVersion: batch/v1
kind: Job
metadata: {{- include "trine.metadata" (list . "bootstrap" (printf "bootstrap-%.8s" (sha256sum $pod))) | nindent 2 }}
spec:
  template: {{- $pod | nindent 4 }}
{{- end }}
