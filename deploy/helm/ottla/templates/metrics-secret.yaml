{{- if and .Values.security.enabled (not .Values.security.metricsSecret) }}
{{- $name := include "ottla.metricsSecret" . }}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace $name).data }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "ottla.metadata" . | nindent 2 }}
  annotations:
    # The cluster reads the password only once, and its volumes outlive the release.
    helm.sh/resource-policy: keep
data:
  username: {{ b64enc "metrics" }}
  password: {{ ($existing).password | default (randAlphaNum 32 | b64enc) }}
{{- end }}
