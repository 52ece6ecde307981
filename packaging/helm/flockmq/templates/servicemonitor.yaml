{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "flockmq.name" . }}
  {{- include "flockmq.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "flockmq.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ include "flockmq.secretName" . | quote }}
          key: metrics-token
      relabelings:
        - {targetLabel: job, replacement: {{ include "flockmq.name" . }}, action: replace}
        # A pod keeps its name, and changes its address.
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name], action: replace}
{{- end }}
