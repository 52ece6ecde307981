{{/* The configuration file. The user's text comes first, because it may have keys outside any section. */}}
{{- define "flockmq.config" -}}
# The pod's environment overrides this file.
{{ .Values.config }}
{{- if .Values.tcp.enabled }}
[[listener]]
type = "tcp"
bind = "{{ .Values.bindAddress }}:1883"
{{ .Values.tcp.config }}
{{- end }}
{{- if .Values.tls.secretName }}
[[listener]]
type = "tls"
bind = "{{ .Values.bindAddress }}:8883"
tls.cert = "/run/flockmq/tls/tls.crt"
tls.key = "/run/flockmq/tls/tls.key"
{{ .Values.tls.config }}
{{- end }}
{{- end -}}

{{/* The chart's settings. They are variables, so that `config` may have the same sections. */}}
{{- define "flockmq.settings" -}}
{{- $name := include "flockmq.name" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $domain := printf "%s.svc.%s" $namespace .Values.clusterDomain -}}
{{- /* The keys that `config` sets, for the settings that give way to it. */ -}}
{{- $keys := list -}}
{{- range regexFindAll "\\w+[ \\t]*=" (regexReplaceAll "#.*" .Values.config "") -1 -}}
{{- $keys = append $keys (trimAll " \t=" .) -}}
{{- end -}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: FLOCKMQ__NODE__NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: FLOCKMQ__NODE__ZONE
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
{{- if .Values.waitForRestore }}
- name: FLOCKMQ__NODE__WAIT_FOR_RESTORE
  value: "true"
{{- end }}
- name: FLOCKMQ__DATA_DIR
  value: /var/lib/flockmq
- name: FLOCKMQ__CLUSTER__LISTEN
  value: "{{ .Values.bindAddress }}:7946"
- name: FLOCKMQ__CLUSTER__ADVERTISE
  value: "[$(POD_IP)]:7946"
- name: FLOCKMQ__CLUSTER__NODE_ADDRESS
  {{- if eq .Values.discovery "k8s" }}
  value: "k8s:{{ $namespace }}/{{ $name }}-nodes"
  {{- else }}
  value: "{{ $name }}-nodes.{{ $domain }}:7946"
  {{- end }}
- name: FLOCKMQ__CLUSTER__JOIN_REQUIRED
  value: "true"
- name: FLOCKMQ__CLUSTER__SECRET_FILE
  value: /run/flockmq/secrets/cluster-secret
- name: FLOCKMQ__CLUSTER__DRAIN_TIMEOUT
  value: {{ .Values.drainTimeout }}
- name: FLOCKMQ__CLUSTER__CONSISTENCY
  value: {{ .Values.consistency }}
{{- if and (eq .Values.consistency "raft") (not (has "voters" $keys)) }}
- name: FLOCKMQ__CLUSTER__RAFT__FOUNDERS
  valueFrom: {configMapKeyRef: {name: {{ $name }}, key: founders}}
{{- end }}
- name: FLOCKMQ__HTTP__BIND
  value: "{{ .Values.bindAddress }}:8080"
- name: FLOCKMQ__HTTP__TOKEN_FILE
  value: /run/flockmq/secrets/api-token
{{- if not (has "users_file" $keys) }}
- name: FLOCKMQ__HTTP__USERS_FILE
  value: /run/flockmq/secrets/api-users
{{- end }}
{{- if not (has "host_names" $keys) }}
{{- $hosts := list }}
{{- range list $name (printf "%s-nodes" $name) (printf "$(FLOCKMQ__NODE__NAME).%s-nodes" $name) }}
{{- $hosts = concat $hosts (list . (print . "." $namespace) (print . "." $namespace ".svc") (print . "." $domain)) }}
{{- end }}
- name: FLOCKMQ__HTTP__HOST_NAMES
  value: {{ join "," $hosts | quote }}
{{- end }}
{{- if not (has "allow_anonymous" $keys) }}
- name: FLOCKMQ__AUTH__ALLOW_ANONYMOUS
  value: "false"
{{- end }}
{{- end -}}

{{/* The settings and `env`. Kubernetes refuses a name that comes twice, and expands only earlier variables. */}}
{{- define "flockmq.env" -}}
{{- $given := include "flockmq.settings" . | fromYamlArray -}}
{{- range $name, $value := .Values.env -}}
{{- $entry := ternary $value (dict "name" $name "value" $value) (kindIs "map" $value) | deepCopy -}}
{{- if hasKey $entry "value" }}{{ $_ := set $entry "value" (include "flockmq.text" $entry.value) }}{{ end -}}
{{- $given = append $given $entry -}}
{{- end -}}
{{- $names := list -}}
{{- $last := dict -}}
{{- range $given }}{{ $names = append $names .name }}{{ $_ := set $last .name . }}{{ end -}}
{{- $env := list -}}
{{- range uniq $names }}{{ $env = append $env (get $last .) }}{{ end -}}
{{- toYaml $env -}}
{{- end -}}
