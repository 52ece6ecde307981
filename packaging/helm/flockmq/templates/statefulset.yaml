{{- if and (eq .Values.consistency "raft") (not .Values.persistence.enabled) -}}
{{- fail "consistency \"raft\" needs persistence.enabled, because voters must keep their logs" -}}
{{- end -}}
{{- if not (or .Values.tcp.enabled .Values.tls.secretName .Values.service.extraPorts) -}}
{{- fail "no client could connect: set tcp.enabled, tls.secretName or service.extraPorts" -}}
{{- end -}}
{{- $name := include "flockmq.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "flockmq.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # A node may need the others to become ready, so none waits for another to start.
  podManagementPolicy: Parallel
  # Balancers learn of a new pod before an update stops the next one.
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "flockmq.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flockmq.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "flockmq.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ eq .Values.discovery "k8s" }}
      # The variables of a Service named flockmq would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ include "flockmq.gracePeriod" . }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" "affinity" }}
      {{- if get $.Values . }}
      {{- pick $.Values . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "flockmq.selector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: flockmq
          image: "{{ .Values.image.repository }}:{{ include "flockmq.text" (.Values.image.tag | default .Chart.AppVersion) }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/flockmq/flockmq.toml]
          env:
            {{- include "flockmq.env" . | nindent 12 }}
          ports:
            {{- if .Values.tcp.enabled }}
            - {name: mqtt, containerPort: 1883, protocol: TCP}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: mqtts, containerPort: 8883, protocol: TCP}
            {{- end }}
            - {name: http, containerPort: 8080, protocol: TCP}
            - {name: cluster, containerPort: 7946, protocol: TCP}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          # A large store may take minutes to open.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # Balancers stop sending clients before SIGTERM begins the drain.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flockmq}
            - {name: config, mountPath: /etc/flockmq, readOnly: true}
            - {name: secrets, mountPath: /run/flockmq/secrets, readOnly: true}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /run/flockmq/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        # The mode 288 is 0440.
        - name: secrets
          secret: {secretName: {{ include "flockmq.secretName" . | quote }}, defaultMode: 288}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
