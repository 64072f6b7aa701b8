{{- if .Values.auth.tokens }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "tidegate.name" . }}-tokens
  {{- include "tidegate.metadata" . | nindent 2 }}
data:
  tokens.yaml: {{ dict "tokens" .Values.auth.tokens | toYaml | b64enc }}
{{- end }}
