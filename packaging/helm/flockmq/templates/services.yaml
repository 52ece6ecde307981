{{- $name := include "flockmq.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "flockmq.metadata" . | nindent 2 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector:
    {{- include "flockmq.selector" . | nindent 4 }}
  ports:
    {{- if .Values.tcp.enabled }}
    - {name: mqtt, port: 1883, targetPort: mqtt, protocol: TCP}
    {{- end }}
    {{- if .Values.tls.secretName }}
    - {name: mqtts, port: 8883, targetPort: mqtts, protocol: TCP}
    {{- end }}
    {{- if eq .Values.service.type "ClusterIP" }}
    - {name: http, port: 8080, targetPort: http, protocol: TCP}
    {{- end }}
    {{- with .Values.service.extraPorts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- include "flockmq.metadata" . | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "flockmq.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7946, targetPort: 7946, protocol: TCP}
    - {name: gossip, port: 7946, targetPort: 7946, protocol: UDP}
    - {name: http, port: 8080, targetPort: http, protocol: TCP}
