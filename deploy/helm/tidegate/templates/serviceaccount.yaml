apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "tidegate.name" . }}
  {{- include "tidegate.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
