{{- if not .Values.existingSecret -}}
{{- $name := include "flockmq.name" . -}}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict -}}
{{- range list "cluster-secret" "api-token" "metrics-token" -}}
{{- $_ := set $data . (get $data . | default (randAlphaNum 43 | b64enc)) -}}
{{- end -}}
{{- $digest := include "flockmq.digest" (get $data "metrics-token" | b64dec) -}}
{{- $users := printf "metrics viewer TOKEN-SHA-256$%s\n" $digest | b64enc -}}
{{- $_ := set $data "api-users" (get $data "api-users" | default $users) -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "flockmq.metadata" . | nindent 2 }}
type: Opaque
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
