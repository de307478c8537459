{{/* The text of .value, which belongs to the option .name. */}}
{{- define "ottla.text" }}
{{- /* Helm reads each number of a file as a float, which is exact only below 2^53. */}}
{{- if and (kindIs "float64" .value) (or (ge .value 9007199254740992.0) (le .value -9007199254740992.0)) }}
  {{- fail (printf "Helm rounds the large number of %s in config: put it in quotes" .name) }}
{{- end }}
{{- /* Any other way than toJson prints 604800000 as 6.048e+08. */}}
{{- kindIs "string" .value | ternary .value (toJson .value) }}
{{- end }}

{{/* Copies the map .from to .into as texts. `--set config.num.partitions=6` makes nested maps. */}}
{{- define "ottla.flatten" }}
{{- range $key, $value := .from }}
  {{- $name := print $.prefix $key }}
  {{- if kindIs "map" $value }}
    {{- include "ottla.flatten" (dict "from" $value "into" $.into "prefix" (print $name ".")) }}
  {{- else if hasKey $.into $name }}
    {{- fail (printf "config has %s twice, with dots and nested: in --set, write each of its dots as \\." $name) }}
  {{- else if kindIs "slice" $value }}
    {{- $texts := list }}
    {{- range without $value nil }}
      {{- $texts = append $texts (include "ottla.text" (dict "name" $name "value" .)) }}
    {{- end }}
    {{- $_ := set $.into $name (join "," $texts) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- $_ := set $.into $name (include "ottla.text" (dict "name" $name "value" $value)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The options that `config` may override. */}}
{{- define "ottla.defaultOptions" }}
{{- if .Values.security.enabled }}
sasl.enabled.mechanisms: SCRAM-SHA-512,SCRAM-SHA-256
metrics.readers: User:metrics
{{- end }}
{{- if (.Values.schemaRegistry).enabled }}
{{- $service := printf "%s.%s" (include "ottla.name" .) .Release.Namespace }}
# Without logins, the registry answers only to the names that it knows. `config` adds to these.
console.hosts: {{ include "ottla.name" . }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.cluster.local
{{- end }}
{{- end }}

{{/* The options that the Services, probes and volumes rely on. */}}
{{- define "ottla.fixedOptions" }}
# Below the mount point, which may have a lost+found.
log.dirs: /var/lib/ottla/data
http.listener: {{ if eq (include "ottla.scheme" .) "https" }}https://{{ end }}0.0.0.0:8092
{{- /* After `helm upgrade --reuse-values` from an older chart, schemaRegistry is absent. */}}
{{- if (.Values.schemaRegistry).enabled }}
schema.registry.listener: {{ if .Values.security.enabled }}https://{{ end }}0.0.0.0:8081
{{- end }}
controller.listener.names: CONTROLLER
inter.broker.listener.name: INTERNAL
{{- with .Values.security }}
{{- if .enabled }}
listener.security.protocol.map: CLIENT:SASL_SSL,EXTERNAL:SASL_SSL,CONTROLLER:SSL,INTERNAL:SSL
ssl.keystore.type: PEM
ssl.keystore.location: /etc/ottla/tls/tls.crt
ssl.key.location: /etc/ottla/tls/tls.key
ssl.truststore.type: PEM
ssl.truststore.location: /etc/ottla/tls/ca.crt
# A listener with SASL does not read this key.
ssl.client.auth: required
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users: {{ concat (list "User:admin" (print "User:" .nodeSubject)) .superUsers | join ";" | quote }}
initial.scram.users: SCRAM-SHA-512=[name=admin,password="${env:ADMIN_PASSWORD}"];SCRAM-SHA-512=[name=metrics,password="${env:METRICS_PASSWORD}"]
{{- else }}
listener.security.protocol.map: CLIENT:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
{{- end }}
{{- end }}
{{- end }}

{{- define "ottla.properties" }}
{{- $own := dict }}
{{- include "ottla.flatten" (dict "from" .Values.config "into" $own "prefix" "") }}
{{- $fixed := include "ottla.fixedOptions" . | fromYaml }}
{{- $options := merge (include "ottla.defaultOptions" . | fromYaml) $fixed }}
{{- $ofPod := list "node.id" "broker.id" "broker.rack" "process.roles" "listeners" "advertised.listeners" "log.dir" }}
{{- $reserved := concat (keys $fixed) $ofPod (list "controller.quorum.voters" "controller.quorum.bootstrap.servers") }}

{{- range $name, $value := $own }}
  {{- if not (regexMatch "^[A-Za-z0-9._-]+$" $name) }}
    {{- fail (printf "config has the key %q: write each option as `name: value`" $name) }}
  {{- end }}
  {{- /* The broker takes a key in any of these spellings. */}}
  {{- $canonical := $name | lower | replace "_" "." | replace "-" "." }}
  {{- if has $canonical $reserved }}
    {{- fail (printf "the chart sets %s from its other values: remove it from config" $name) }}
  {{- end }}
  {{- if and (eq $canonical "console.hosts") (hasKey $options $canonical) }}
    {{- $value = list (get $options $canonical) $value | compact | join "," }}
  {{- end }}
  {{- $_ := set (unset $options $canonical) $name $value }}
{{- end }}

{{- range $name, $value := $options }}
{{ $name }}={{ toString $value | trim | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" }}
{{- end }}
{{- end }}
