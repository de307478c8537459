{{- include "ottla.checks" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.configMap" . }}
  {{- include "ottla.metadata" . | nindent 2 }}
data:
  server.properties: |
    {{- include "ottla.properties" . | trim | nindent 4 }}

  racks: |
    # machine rack
    {{- range $node, $rack := .Values.racks.byNode }}
    {{ $node }} {{ $rack }}
    {{- end }}

  # For commands in the pod. They act as the node.
  client.properties: |
    {{- if .Values.security.enabled }}
    security.protocol=SSL
    ssl.ca.location=/etc/ottla/tls/ca.crt
    ssl.certificate.location=/etc/ottla/tls/tls.crt
    ssl.key.location=/etc/ottla/tls/tls.key
    {{- else }}
    security.protocol=PLAINTEXT
    {{- end }}

  # Adds the options that differ from pod to pod.
  start.sh: |
    set -eu
    host=$POD_NAME.{{ include "ottla.domain" . }}
    roles=broker
    listeners=CLIENT://0.0.0.0:9092,INTERNAL://0.0.0.0:9094
    advertised=CLIENT://$host:9092,INTERNAL://$host:9094

    if [ "$OTTLA_NODE_ID" -lt "$CONTROLLERS" ]; then
      roles=broker,controller
      listeners=$listeners,CONTROLLER://0.0.0.0:9093
      advertised=$advertised,CONTROLLER://$host:9093
    fi
    {{- with .Values.external }}
    {{- if .enabled }}

    outside={{ .host | replace "{id}" "${OTTLA_NODE_ID}" | default "$HOST_IP" }}
    case $outside in *:*) outside="[$outside]" ;; esac
    {{- if eq .type "NodePort" }}
    port=$(({{ int .firstNodePort }} + OTTLA_NODE_ID))
    {{- else }}
    port={{ int .port }}
    {{- end }}
    listeners=$listeners,EXTERNAL://0.0.0.0:9095
    advertised=$advertised,EXTERNAL://$outside:$port
    {{- end }}
    {{- end }}
    {{- if .Values.racks.enabled }}

    rack=$RACK_LABEL
    while read -r node listed; do
      if [ "$node" = "$NODE_NAME" ]; then rack=$listed; fi
    done </etc/ottla/config/racks
    if [ -z "$rack" ]; then
      echo "error: this pod has no label {{ .Values.racks.topologyKey }}: add $NODE_NAME to racks.byNode" >&2
      exit 78
    fi
    export OTTLA_BROKER_RACK="$rack"
    {{- end }}

    exec ottla serve --strict-config --config /etc/ottla/config/server.properties \
      -D "process.roles=$roles" -D "listeners=$listeners" -D "advertised.listeners=$advertised"
