apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.name" . }}
  {{- include "tidegate.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "tidegate.selector" . | nindent 4 }}
    app.kubernetes.io/component: meta
  ports:
    - {name: api, port: 7420, targetPort: api}
    - {name: https, port: 7480, targetPort: https}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.name" . }}-nodes
  {{- include "tidegate.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Readiness needs a quorum, so nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "tidegate.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 7420, targetPort: api}
    - {name: https, port: 7480, targetPort: https}
