{{/* The prefix of resource names. create-secrets derives the same one. */}}
{{- define "trine.name" -}}
{{ .Release.Name }}{{ if not (contains "trine" .Release.Name) }}-trine{{ end }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "trine.labels" -}}
app.kubernetes.io/name: trine
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ COMPONENT NAME-SUFFIX). */}}
{{- define "trine.metadata" -}}
name: {{ include "trine.name" (first .) }}{{ with last . }}-{{ . }}{{ end }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "trine.labels" (initial .) | nindent 2 }}
{{- end }}

{{/* Takes (list $ ID). */}}
{{- define "trine.nodeHost" -}}
{{ include "trine.name" (first .) }}-node-{{ last . }}.{{ (first .).Release.Namespace }}.svc
{{- end }}

{{- define "trine.nodeHosts" -}}
{{ range $index, $id := .Values.node.ids }}{{ if $index }},{{ end }}{{ include "trine.nodeHost" (list $ $id) }}{{ end }}
{{- end }}

{{- define "trine.anyAddress" -}}
{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- end }}

{{- define "trine.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "trine.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "trine.antiAffinity" -}}
{{- with (first .).Values.topologyKey -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: {{ quote . }}
        labelSelector:
          matchLabels: {{- include "trine.labels" $ | nindent 12 }}
{{- end }}
{{- end }}

{{/* A server without a quorum is live but not ready, and must not be restarted. */}}
{{- define "trine.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: health}
  periodSeconds: 1
{{- end }}

{{/* Takes a port. The kubelet's own probes cannot reach a pod's loopback address. */}}
{{- define "trine.loopbackProbe" -}}
startupProbe:
  exec: {command: [bash, -c, ": </dev/tcp/127.0.0.1/{{ . }}"]}
  periodSeconds: 1
  failureThreshold: 60
{{- end }}

{{/* For a container with an operator's Secret at /etc/trine. */}}
{{- define "trine.operatorEnv" -}}
- {name: TRINE_HOST, value: {{ include "trine.nodeHosts" . | quote }}}
- {name: TRINE_CA, value: /etc/trine/ca.pem}
- {name: TRINE_CERT, value: /etc/trine/tls.crt}
- {name: TRINE_KEY, value: /etc/trine/tls.key}
{{- end }}
