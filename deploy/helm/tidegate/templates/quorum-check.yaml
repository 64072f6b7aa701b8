{{- /* With the Parallel policy, the controller replaces the highest pod even while lower ones are down. */}}
{{- $replicas := int .Values.meta.replicas }}
{{- if and (not .Values.meta.skipQuorumCheck) (gt $replicas 1) (lt (int .Values.meta.partition) $replicas) }}
{{- $name := include "tidegate.name" . }}
{{- $labels := printf "%s\napp.kubernetes.io/component: quorum-check" (include "tidegate.selector" .) | fromYaml }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-quorum-check
  {{- include "tidegate.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The retries give a restarting pod half a minute.
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- merge $labels .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.meta.nodeSelector }}
      tolerations: {{ toJson .Values.meta.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: check
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - sh
            - -c
            - |
              {{- .Files.Get "files/check-quorum.sh" | trim | nindent 14 }}
            - check-quorum.sh
          args: [/etc/tidegate/config/tidegate.yaml, {{ quote $replicas }}]
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {cpu: 100m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/tidegate/config, readOnly: true}
      volumes:
        # Helm updates this after the hook, so it lists the nodes that are running.
        - name: config
          configMap:
            name: {{ $name }}
            optional: true
{{- end }}
