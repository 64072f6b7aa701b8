{{- range list "meta" "worker" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "tidegate.name" $ }}-{{ . }}
  {{- include "tidegate.metadata" $ | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tidegate.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ . }}
{{- end }}
