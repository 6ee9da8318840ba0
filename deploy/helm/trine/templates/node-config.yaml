{{/* The tables that a node reads only when it starts. */}}
{{- define "trine.node.settings" -}}
{{- $any := include "trine.anyAddress" . -}}
[listen]
client = "{{ $any }}:22450"
peer = "{{ $any }}:22451"
health = "{{ $any }}:22452"
[tls]
ca = "ca.pem"
cert = "tls.crt"
key = "tls.key"
[container]
key_file = "container.key"
[proxy]
trusted = {{ toJson .Values.podNetworks }}
{{- with .Values.node.storage.engine }}
[storage]
engine = {{ quote . }}
{{- end }}
[trust]
vendor_roots = ["vendor.root"]
service_accounts = "service-accounts.toml"
[limits]
{{- range $key, $value := .Values.node.limits }}
{{ $key }} = {{ int64 $value }}
{{- end }}
{{- with (.Values.backup).recipients }}
[backup]
recipients = {{ toJson . }}
{{- end }}
{{- $enabled := dig "sync" "enabled" true .Values.AsMap }}
{{- $reports := dig "sync" "sendReports" (list "billed") .Values.AsMap | toJson }}
{{- /* Omitted with the defaults, so that the nodes can be rolled back to an image without it. */}}
{{- if or (not $enabled) (ne $reports `["billed"]`) }}
[sync]
enabled = {{ $enabled }}
send_reports = {{ $reports }}
{{- end }}
[log]
level = {{ quote .Values.node.logLevel }}
format = "json"
{{- end }}

{{- if include "trine.hasCluster" . }}
{{- $allow := dict }}
{{- range $name, $_ := .Values.applications }}
{{- $_ := set $allow (printf "%s/%s" $.Release.Namespace $name) $name }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "trine.metadata" (list . "node" "node") | nindent 2 }}
data:
  service-accounts.toml: |
    [[clusters]]
    audience = {{ quote .Values.serviceAccounts.audience }}
    {{- with .Values.serviceAccounts.issuer }}
    issuer = {{ quote . }}
    {{- end }}
    {{- with .Values.serviceAccounts.keysUrl }}
    {{- /* The node's token is for the API server only, so it cannot supply the issuer. */}}
    {{- $_ := required "serviceAccounts.keysUrl needs serviceAccounts.issuer" $.Values.serviceAccounts.issuer }}
    keys_url = {{ quote . }}
    {{- else }}
    keys_url = "https://kubernetes.default.svc/openid/v1/jwks"
    ca = "kubernetes/ca.crt"
    token_file = "kubernetes/token"
    {{- end }}
    [clusters.allow]
    {{- range $account, $application := mergeOverwrite $allow .Values.serviceAccounts.allow }}
    {{ quote $account }} = {{ quote $application }}
    {{- end }}
  {{- range .Values.node.ids }}
  node-{{ . }}.toml: |
    id = {{ . }}
    data = "/var/lib/trine/node"
    {{- with $.Values.node.activationId }}
    act = {{ int64 . }}
    {{- end }}
    {{- range $.Values.node.ids }}
    [[members]]
    id = {{ . }}
    peer = "{{ include "trine.nodeHost" (list $ .) }}:22451"
    client = "{{ include "trine.nodeHost" (list $ .) }}:22450"
    {{- end }}
    {{- include "trine.node.settings" $ | nindent 4 }}
  {{- end }}
{{- end }}
