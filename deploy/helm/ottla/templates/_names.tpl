{{/* As a subchart, or in a release with another name, the objects must not take the release's own name. */}}
{{- define "ottla.name" -}}
{{ .Release.Name }}{{ if not (contains "ottla" .Release.Name) }}-ottla{{ end }}
{{- end }}

{{/* An upgrade that forgets the values of `security` is refused, but must not overwrite the options of the running pods first. */}}
{{- define "ottla.configMap" -}}
{{ include "ottla.name" . }}-{{ ternary "secure" "plaintext" .Values.security.enabled }}
{{- end }}

{{/* The name of each pod is resolved in this domain. */}}
{{- define "ottla.domain" -}}
{{ include "ottla.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The scheme of port 8092. */}}
{{- define "ottla.scheme" -}}
{{ if and .Values.security.enabled .Values.security.https }}https{{ else }}http{{ end }}
{{- end }}

{{/* The Secret with the password of the user `metrics`. */}}
{{- define "ottla.metricsSecret" -}}
{{ .Values.security.metricsSecret | default (print (include "ottla.name" .) "-metrics") }}
{{- end }}

{{- define "ottla.labels" -}}
app.kubernetes.io/name: ottla
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ottla.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "ottla.labels" . | nindent 2 }}
{{- end }}
