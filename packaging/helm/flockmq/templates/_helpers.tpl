{{/* The name of the objects. A StatefulSet with more than 52 characters cannot label its pods. */}}
{{- define "flockmq.name" -}}
{{- $usual := ternary .Release.Name (printf "%s-flockmq" .Release.Name) (contains "flockmq" .Release.Name) -}}
{{- .Values.fullnameOverride | default $usual | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "flockmq.secretName" -}}
{{- .Values.existingSecret | default (include "flockmq.name" .) -}}
{{- end -}}

{{- define "flockmq.selector" -}}
app.kubernetes.io/name: flockmq
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The namespace and the labels of an object. Further labels may follow. */}}
{{- define "flockmq.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "flockmq.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* A value as text. Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- define "flockmq.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* The grace period in seconds: the preStop hook, the drain, and the stop after it. */}}
{{- define "flockmq.gracePeriod" -}}
{{- $unit := ternary 60 1 (hasSuffix "m" .Values.drainTimeout) -}}
{{- .Values.drainTimeout | trimAll "sm" | atoi | mul $unit | add 30 -}}
{{- end -}}

{{/* The SHA-256 of a text in Base64. Helm gives only hex digits, of which three make two characters. */}}
{{- define "flockmq.digest" -}}
{{- $alphabet := splitList "" "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/" -}}
{{- $text := "" -}}
{{- range regexFindAll "..." (printf "%s00" (sha256sum .)) -1 -}}
{{- $bits := int (printf "0x%s" .) -}}
{{- $text = print $text (index $alphabet (div $bits 64)) (index $alphabet (mod $bits 64)) -}}
{{- end -}}
{{- trunc 43 $text }}=
{{- end -}}
