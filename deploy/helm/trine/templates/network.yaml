{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $denied := include "trine.network.denied" . | fromYaml }}
{{- $peers := dict }}
{{- range list "node" "balancer" "console" "bootstrap" "backup" "rollout" }}
{{- $_ := set $peers . (dict "podSelector" (dict "matchLabels" (include "trine.labels" (list $ .) | fromYaml))) }}
{{- end }}
{{- /* Part of each configurable list, because an empty `from` would admit everyone. */}}
{{- $operators := concat (list $peers.console $peers.bootstrap) $policy.operators }}
{{- /* Policies see the port of the DNS pod, which on OpenShift is 5353. */}}
{{- $dns := "ports: [{port: 53}, {port: 53, protocol: UDP}, {port: 5353}, {port: 5353, protocol: UDP}]" }}
{{- if include "trine.hasCluster" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list . "node" "node") | nindent 2 }}
spec:
  {{- toYaml $peers.node | nindent 2 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22451}]
    - from: {{- concat $operators (list $peers.balancer $peers.backup $peers.rollout) | toYaml | nindent 8 }}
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
    {{- if dig "sync" "enabled" true .Values.AsMap }}
    {{- range dig "sync" "ports" (list 443) .Values.AsMap }}
    - ports: [{port: {{ . }}}]
    {{- end }}
    {{- end }}
    {{- with .Values.serviceAccounts.keysUrl }}
    - ports: [{port: {{ include "trine.network.urlPort" . }}}]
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
{{- /*
A policy blocks all that it does not list, such as the traffic of an injected sidecar. The other
pods therefore get one only for a direction that the namespace denies already.
*/}}
{{- if $denied.egress }}
{{- range $component := list "bootstrap" "backup" "rollout" "console" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list $ $component (print $component "-egress")) | nindent 2 }}
spec:
  {{- get $peers $component | toYaml | nindent 2 }}
  policyTypes: [Egress]
  egress:
    - {{ $dns }}
    {{- if eq $component "rollout" }}
    {{- range $policy.apiServerPorts }}
    - ports: [{port: {{ . }}}]
    {{- end }}
    {{- end }}
    - to: {{- list $peers.node | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22452}]
    {{- if eq $component "console" }}
    - to: {{- list $peers.balancer | toYaml | nindent 8 }}
      ports: [{port: 22450}, {port: 22453}]
    # Vendors' portals, to activate tickets.
    - ports: [{port: 443}]
    {{- with $.Values.console.oidc.issuer }}
    - ports: [{port: {{ include "trine.network.urlPort" . }}}]
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- if and $denied.ingress .Values.console.enabled .Values.console.url $policy.console }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list . "console" "console-ingress") | nindent 2 }}
spec:
  {{- toYaml $peers.console | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 22454}]
      from: {{ toJson $policy.console }}
{{- end }}
{{- end }}
{{- if and $denied.egress (include "trine.network.hasAgents" .) }}
{{- $external := include "trine.network.external" . | fromYaml }}
{{- if and $external.blocked $denied.isStated }}
{{- fail (printf "the agents cannot reach %s: set networkPolicy.agentEgress, for example to [{ports: [{port: 443}]}]" (join " or " $external.blocked)) }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trine.metadata" (list . "application" "agent-egress") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      trine.example/uses-licenses: "true"
      {{- /* A parent chart's pods need only the label above. */}}
      {{- if .Chart.IsRoot }}
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      {{- end }}
  policyTypes: [Egress]
  # The application shares the agent's address, so these rules admit as little as possible.
  egress:
    - {{ $dns }}
      to:
        - namespaceSelector:
            matchExpressions:
              - {key: kubernetes.io/metadata.name, operator: In, values: [kube-system, openshift-dns]}
        # A cache on the machine has a link-local address or that of the DNS Service.
        {{- range append .Values.podNetworks "169.254.0.0/16" }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
    {{- if include "trine.hasCluster" . }}
    - to: {{- list $peers.balancer | toYaml | nindent 8 }}
      ports: [{port: 22450}]
    {{- end }}
    {{- range $external.rules }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
