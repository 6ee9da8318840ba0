{{/* The sidecar, as an entry of initContainers. A parent chart passes .Subcharts.trine. */}}
{{- define "trine.agent.container" -}}
- name: trine-agent
  {{- include "trine.container" . | nindent 2 }}
  restartPolicy: Always
  args: [agent, --state-dir, /var/lib/trine/agent]
  env:
    - name: TRINE_HOST
      value: {{ join "," .Values.external.hosts | default (printf "%s.%s.svc" (include "trine.name" .) .Release.Namespace) | quote }}
    - {name: TRINE_CA, value: /etc/trine/ca.pem}
    - {name: TRINE_TOKEN_FILE, value: /etc/trine/token}
  {{- include "trine.loopbackProbe" 22450 | nindent 2 }}
  resources: {{ toJson .Values.agent.resources }}
  volumeMounts:
    - {name: trine-identity, mountPath: /etc/trine, readOnly: true}
    - {name: trine-state, mountPath: /var/lib/trine}
{{- end }}

{{- define "trine.agent.volumes" -}}
- name: trine-identity
  projected:
    sources:
      - configMap: {name: {{ include "trine.name" . }}-ca}
      - serviceAccountToken:
          path: token
          audience: {{ quote .Values.serviceAccounts.audience }}
          expirationSeconds: {{ int .Values.agent.tokenSeconds }}
- name: trine-state
  emptyDir: {}
{{- end }}
