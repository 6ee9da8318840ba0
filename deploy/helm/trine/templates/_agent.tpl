{{/*
The sidecar for a parent chart, which passes .Subcharts.trine. That chart's pod may have no
security context, or one for root, so the container has its own.
*/}}
{{- define "trine.agent.container" -}}
{{- $sidecar := include "trine.agent.sidecar" . | fromYamlArray | first }}
{{- $pod := include "trine.podSecurityContext" . | fromJson }}
{{- $_ := merge $sidecar.securityContext (pick $pod "runAsNonRoot" "runAsUser" "runAsGroup" "seccompProfile") }}
{{- list $sidecar | toYaml }}
{{- end }}

{{/* The sidecar, as an entry of initContainers in a pod that has podSecurityContext. */}}
{{- define "trine.agent.sidecar" -}}
{{- $container := include "trine.container" . | fromYaml }}
{{- with .Values.agent.imageTag }}
{{- $_ := set $container "image" (printf "%s:%s" $.Values.image.repository .) }}
{{- end }}
{{- /* Equal requests and limits keep a Guaranteed pod so. A pod that pins a 0.1 image must not change. */}}
{{- $keepsOldPod := hasPrefix "0.1." (default "" .Values.agent.imageTag) }}
{{- $size := dict "cpu" "100m" "memory" "128Mi" }}
{{- $resources := dict "requests" $size "limits" $size }}
{{- if $keepsOldPod }}
{{- $resources = dict "requests" (dict "cpu" "50m" "memory" "32Mi") "limits" (pick $size "memory") }}
{{- end -}}
- name: trine-agent
  {{- toYaml $container | nindent 2 }}
  restartPolicy: Always
  args: [agent, --state-dir, /var/lib/trine/agent]
  env:
    {{- if include "trine.agent.hasServer" . }}
    - name: TRINE_HOST
      value: {{ join "," .Values.external.hosts | default (printf "%s.%s.svc" (include "trine.name" .) .Release.Namespace) | quote }}
    - {name: TRINE_CA, value: /etc/trine/ca.pem}
    - {name: TRINE_TOKEN_FILE, value: /etc/trine/token}
    {{- end }}
    {{- if .Values.external.signInSecret }}
    - {name: TRINE_SIGN_IN_DIR, value: /etc/trine}
    {{- end }}
    {{- if not $keepsOldPod }}
    - {name: TRINE_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: TRINE_NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    {{- end }}
    {{- with .Values.agent.env }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- include "trine.loopbackProbe" 22450 | nindent 2 }}
  resources: {{ toJson (.Values.agent.resources | default $resources) }}
  volumeMounts:
    - {name: trine-identity, mountPath: /etc/trine, readOnly: true}
    - {name: trine-state, mountPath: /var/lib/trine}
{{- end }}

{{- define "trine.agent.volumes" -}}
- name: trine-identity
  projected:
    sources:
      {{- if include "trine.agent.hasServer" . }}
      - configMap: {name: {{ include "trine.name" . }}-ca}
      - serviceAccountToken:
          path: token
          audience: {{ quote .Values.serviceAccounts.audience }}
          expirationSeconds: {{ int .Values.agent.tokenSeconds }}
      {{- end }}
      {{- with .Values.external.signInSecret }}
      - secret: {name: {{ quote . }}}
      {{- end }}
- name: trine-state
  emptyDir: {}
{{- end }}

{{/* Empty if the agent uses only hosted seats. */}}
{{- define "trine.agent.hasServer" -}}
{{ if or .Values.external.hosts (include "trine.hasCluster" .) }}true{{ end }}
{{- end }}
