{{/* Short enough that a StatefulSet's revision label stays within 63 characters. */}}
{{- define "tidegate.name" -}}
{{- ternary .Release.Name (printf "%s-tidegate" .Release.Name) (contains "tidegate" .Release.Name) | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{/* Each pod has a stable host name in this domain. */}}
{{- define "tidegate.domain" -}}
{{ include "tidegate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "tidegate.selector" -}}
app.kubernetes.io/name: tidegate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "tidegate.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "tidegate.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}
