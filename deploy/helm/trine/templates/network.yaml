{{- if and .Values.networkPolicy.enabled (include "trine.hasCluster" .) }}
{{- $policy := .Values.networkPolicy }}
{{- $peers := dict }}
{{- range list "node" "balancer" "console" "bootstrap" "backup" }}
{{- $_ := set $peers . (dict "podSelector" (dict "matchLabels" (include "trine.labels" (list $ .) | fromYaml))) }}
{{- end }}
{{- /* Part of each configurable list, because an empty `from` would admit everyone. */}}
{{- $operators := concat (list $peers.console $peers.bootstrap) $policy.operators }}
{{- /* Policies see the port of the DNS pod, which on OpenShift is 5353. */}}
{{- $dns := "ports: [{port: 53}, {port: 53, protocol: UDP}, {port: 5353}, {port: 5353, protocol: UDP}]" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list . "node" "node") | nindent 2 }}
spec:
  {{- toYaml $peers.node | nindent 2 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22451}]
    - from: {{- concat $operators (list $peers.balancer $peers.backup) | toYaml | nindent 8 }}
      ports: [{port: 22450}]
    - from: {{- concat $operators (list $peers.balancer) $policy.monitoring | toYaml | nindent 8 }}
      ports: [{port: 22452}]
  egress:
    - to: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22451}]
    - {{ $dns }}
    {{- range $policy.apiServerPorts }}
    - ports: [{port: {{ . }}}]
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list . "balancer" "balancer") | nindent 2 }}
spec:
  {{- toYaml $peers.balancer | nindent 2 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: {{- concat $operators $policy.clients | toYaml | nindent 8 }}
      ports: [{port: 22450}]
    - from: {{- concat $operators $policy.monitoring | toYaml | nindent 8 }}
      ports: [{port: 22453}]
  egress:
    - to: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22452}]
    - {{ $dns }}
{{- end }}
