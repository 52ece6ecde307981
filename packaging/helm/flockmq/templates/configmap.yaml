{{- $name := include "flockmq.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "flockmq.metadata" . | nindent 2 }}
data:
  flockmq.toml: |
    {{- include "flockmq.config" . | nindent 4 }}
  {{- $founders := list }}
  {{- range until (min .Values.replicas 3 | max 1 | int) }}
  {{- $founders = append $founders (printf "%s-%d" $name .) }}
  {{- end }}
  # The first voters in Raft mode. The list is not in the pod template, so that scaling restarts no pod.
  founders: {{ join "," $founders | quote }}
