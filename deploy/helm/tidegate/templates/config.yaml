{{- if ne (mod .Values.meta.replicas 2) 1 }}
{{- fail "meta.replicas must be an odd number, such as 3 or 5" }}
{{- end }}
{{- if and .Values.lake.url (or .Values.lake.existingClaim (not (regexMatch "^(s3|gs|az|abfss)://" .Values.lake.url))) }}
{{- fail "lake.url must be an s3://, gs://, az:// or abfss:// URL, and excludes lake.existingClaim" }}
{{- end }}
{{- range list "listen" "advertise" "data" "lake" "roles" }}
{{- if hasKey $.Values.config . }}
{{- fail (printf "config.%s is set by the chart" .) }}
{{- end }}
{{- end }}

{{- define "tidegate.config" -}}
listen: 0.0.0.0:7420
http:
  listen: 0.0.0.0:7480
data: /var/lib/tidegate/node
lake: {{ .Values.lake.url | default "/mnt/lake" | quote }}
cluster:
  peers:
    {{- range until (int .Values.meta.replicas) }}
    - https://{{ include "tidegate.name" $ }}-meta-{{ . }}.{{ include "tidegate.domain" $ }}:7420
    {{- end }}
tls:
  certificate: /etc/tidegate/tls/tls.crt
  key: /etc/tidegate/tls/tls.key
  peer_ca: /etc/tidegate/tls/ca.crt
auth:
  tokens_file: /etc/tidegate/auth/tokens.yaml
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tidegate.name" . }}
  {{- include "tidegate.metadata" . | nindent 2 }}
data:
  tidegate.yaml: |
    {{- mergeOverwrite (deepCopy .Values.config) (include "tidegate.config" . | fromYaml) | toYaml | nindent 4 }}
