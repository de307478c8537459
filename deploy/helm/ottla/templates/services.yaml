{{- $name := include "ottla.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "ottla.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "ottla.labels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092 }
    {{- if (.Values.schemaRegistry).enabled }}
    - { name: registry, port: 8081 }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- include "ottla.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # The nodes must reach each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "ottla.labels" . | nindent 4 }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: controller, port: 9093 }
    - { name: internal, port: 9094 }
    - { name: http, port: 8092 }
{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- range $id := until (int .Values.brokers) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $id }}-external
  {{- include "ottla.metadata" $ | nindent 2 }}
  {{- with $external.annotations }}
  annotations: {{ toJson . | replace "{id}" (toString $id) }}
  {{- end }}
spec:
  type: {{ $external.type }}
  # A broker that catches up on some partitions may already lead others.
  publishNotReadyAddresses: true
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $id }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: 9095
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
