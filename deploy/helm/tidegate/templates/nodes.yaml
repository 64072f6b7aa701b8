{{- /* Workers are a StatefulSet too, because a node must advertise a host name that its certificate covers. */}}
{{- $name := include "tidegate.name" . }}
{{- $metaRoles := ternary "meta,coordinator" "meta,coordinator,worker" (or (not (empty .Values.worker.autoscaled)) (gt (int .Values.worker.replicas) 0)) }}
{{- range $component, $roles := dict "meta" $metaRoles "worker" "coordinator,worker" }}
{{- $nodes := index $.Values $component }}
{{- $selector := printf "%s\napp.kubernetes.io/component: %s" (include "tidegate.selector" $) $component | fromYaml }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $component }}
  {{- include "tidegate.metadata" $ | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  {{- if not (and (eq $component "worker") $nodes.autoscaled) }}
  replicas: {{ $nodes.replicas }}
  {{- end }}
  {{- with $nodes.persistentVolumeClaimRetentionPolicy }}
  persistentVolumeClaimRetentionPolicy: {{ toJson . }}
  {{- end }}
  # A cluster forms only when all metadata nodes are up.
  podManagementPolicy: Parallel
  # An update replaces one pod at a time, and waits until it has been ready for minReadySeconds.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: {{ int $nodes.partition }}
  minReadySeconds: 10
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (dict) $selector $.Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") $ | sha256sum | quote }}
        {{- with $.Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      # Service links would define TIDEGATE_* variables, the prefix of the node's settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      nodeSelector: {{ toJson $nodes.nodeSelector }}
      tolerations: {{ toJson $nodes.tolerations }}
      affinity:
        {{- with $nodes.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- toYaml $selector | nindent 20 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: tidegate
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - serve
            - --quiet
            - --config=/etc/tidegate/config/tidegate.yaml
            - --roles={{ $roles }}
            - --advertise=https://$(POD_NAME).{{ include "tidegate.domain" $ }}:7420
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: TIDEGATE_LOG_FORMAT, value: json}
            {{- with $.Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom: {{ toJson $.Values.envFrom }}
          ports:
            - {name: api, containerPort: 7420}
            - {name: https, containerPort: 7480}
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{- toYaml $nodes.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidegate}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/tidegate/config, readOnly: true}
            - {name: tls, mountPath: /etc/tidegate/tls, readOnly: true}
            - {name: auth, mountPath: /etc/tidegate/auth, readOnly: true}
            {{- if not $.Values.lake.url }}
            - {name: lake, mountPath: /mnt/lake}
            {{- end }}
            {{- with $.Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap:
            name: {{ $name }}
        - name: tls
          secret:
            secretName: {{ required "tls.secret is required" $.Values.tls.secret }}
        - name: auth
          secret:
            {{- if $.Values.auth.tokens }}
            secretName: {{ $name }}-tokens
            {{- else }}
            secretName: {{ required "auth.secret or auth.tokens is required" $.Values.auth.secret }}
            {{- end }}
        {{- if not $.Values.lake.url }}
        - name: lake
          persistentVolumeClaim:
            claimName: {{ $.Values.lake.existingClaim | default (printf "%s-lake" $name) }}
        {{- end }}
        {{- with $.Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storage.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote $nodes.storage.size }}
{{- end }}
