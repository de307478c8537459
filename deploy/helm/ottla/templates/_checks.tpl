{{/* What values.schema.json cannot say with a helpful message. */}}
{{- define "ottla.checks" }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,47}$" (include "ottla.name" .)) }}
  {{- fail "the release's name becomes a host name: begin it with a letter, and use no dots and at most 42 characters" }}
{{- end }}
{{- if not .Values.clusterId }}
  {{- fail "set clusterId to the output of `ottla storage random-uuid`, and keep it for each upgrade" }}
{{- end }}
{{- if gt (int .Values.controllers) (int .Values.brokers) }}
  {{- fail "controllers must not exceed brokers: for one or two brokers, install with controllers=1" }}
{{- end }}
{{- if and .Values.racks.byNode (not .Values.racks.enabled) }}
  {{- fail "racks.byNode needs racks.enabled=true" }}
{{- end }}

{{- with .Values.security }}
  {{- if and .enabled (not (and .tlsSecret .adminSecret)) }}
    {{- fail "security.enabled needs security.tlsSecret and security.adminSecret" }}
  {{- end }}
  {{- if and (not .enabled) (or .tlsSecret .adminSecret .metricsSecret .superUsers) }}
    {{- fail "the values under security protect nothing without security.enabled=true" }}
  {{- end }}
{{- end }}

{{- with .Values.external }}
  {{- if and .enabled (not $.Values.security.enabled) (not .allowPlaintext) }}
    {{- fail "external.enabled would let outsiders do everything: set security.enabled, or external.allowPlaintext" }}
  {{- end }}
  {{- if and .enabled (eq .type "LoadBalancer") (not (contains "{id}" .host)) }}
    {{- fail "each load balancer needs a name of its own: set external.host, such as kafka-{id}.example.com" }}
  {{- end }}
  {{- if and .loadBalancerSourceRanges (ne .type "LoadBalancer") }}
    {{- fail "external.loadBalancerSourceRanges does not protect a NodePort" }}
  {{- end }}
{{- end }}
{{- end }}
