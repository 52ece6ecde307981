apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "flockmq.name" . }}
  {{- include "flockmq.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "flockmq.selector" . | nindent 6 }}
