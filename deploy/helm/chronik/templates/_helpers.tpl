{{/* Short enough for the endings of services and of the StatefulSet's labels. */}}
{{- define "chronik.name" -}}
{{ ternary .Release.Name (printf "%s-chronik" .Release.Name) (contains "chronik" .Release.Name) | trunc 48 | trimSuffix "-" }}
{{- end }}

{{- define "chronik.domain" -}}
{{ include "chronik.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "chronik.labels" -}}
app.kubernetes.io/name: chronik
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Whether a pod may read `replicas`, and so learns that it must move its data away. "" if not. */}}
{{- define "chronik.movesData" -}}
{{ ternary "true" "" (dig "moveDataOnScaleDown" true .Values.AsMap) }}
{{- end }}

{{/* A map as lines of TOML. `--set a.b=1` makes nested maps, so those become names with dots again. */}}
{{- define "chronik.settings" }}
{{- range $name, $value := .values }}
{{- if kindIs "map" $value }}
{{- include "chronik.settings" (dict "values" $value "prefix" (print $.prefix $name ".") "quote" $.quote) }}
{{- else if not (kindIs "invalid" $value) }}
{{- /* Helm reads numbers as floats, which rounds Kafka's "no limit" out of range. */}}
{{- $text := regexReplaceAll "^9223372036854776000$" (toJson $value) "9223372036854775807" }}
{{- if and (kindIs "float64" $value) (ge (float64 $value) 9007199254740992.0) (ne $text "9223372036854775807") }}
{{- fail (printf "Helm rounds a number as large as that of %s%s: put it in quotes" $.prefix $name) }}
{{- end }}
{{ $.quote }}{{ $.prefix }}{{ $name }}{{ $.quote }} = {{ $text }}
{{- end }}
{{- end }}
{{- end }}

{{/* The first three pods are the seeds, so that a further pod restarts none. During a restore all are, because only seeds download a share. */}}
{{- define "chronik.toml" -}}
{{- $seeds := list }}
{{- $replicas := include "chronik.replicas" . | int }}
{{- range until (int (ternary $replicas (min $replicas 3) (not (empty .Values.remote.restoreFrom)))) }}
{{- $seeds = append $seeds (printf "%d@%s-%d.%s:9093" . (include "chronik.name" $) . (include "chronik.domain" $)) }}
{{- end -}}
kafka_setup = true
data_dir = "/var/lib/chronik/data"
cluster.seed_nodes = {{ toJson $seeds }}
{{- if .Values.tls.secretName }}
cluster.network.tls_cert_file = "/etc/chronik-tls/tls.crt"
cluster.network.tls_key_file = "/etc/chronik-tls/tls.key"
cluster.network.tls_ca_file = "/etc/chronik-tls/ca.crt"
admin.tls_cert_file = "/etc/chronik-tls/tls.crt"
admin.tls_key_file = "/etc/chronik-tls/tls.key"
{{- if contains "SSL" (print .Values.protocol .Values.external.protocol) }}
kafka_tls.cert_file = "/etc/chronik-tls/tls.crt"
kafka_tls.key_file = "/etc/chronik-tls/tls.key"
kafka_tls.live_ca_file = "/etc/chronik-tls/ca.crt"
{{- end }}
{{- else if contains "SSL" (print .Values.protocol .Values.external.protocol) }}
{{- fail "a listener with SSL needs a certificate: set tls.secretName" }}
{{- end }}
{{- if .Values.schemaRegistry.enabled }}
schema_registry_port = 8081
{{- end }}
{{- if .Values.restProxy.enabled }}
rest_proxy_port = 8082
{{- end }}
{{- with .Values.remote }}
{{- if and .backupInterval (not .url) }}
{{- fail "remote.backupInterval needs a bucket: set remote.url" }}
{{- end }}
{{- if and .restoreAt (not .restoreFrom) }}
{{- fail "remote.restoreAt needs a backup: set remote.restoreFrom" }}
{{- end }}
{{- if and .restoreFrom (not .takeOver) (eq (trimSuffix "/" .restoreFrom) (trimSuffix "/" .url)) }}
{{- fail "remote.url is the backup that is restored: set remote.takeOver, or give the new cluster another prefix" }}
{{- end }}
{{- range $name, $value := dict "url" .url "endpoint" .endpoint "region" .region "backup_interval" .backupInterval "backup_keep" .backupKeep }}
{{- if $value }}
remote.{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- include "chronik.settings" (dict "values" .Values.config "prefix" "" "quote" "") }}

[kafka]
{{- include "chronik.settings" (dict "values" .Values.kafka "prefix" "" "quote" "\"") }}
{{- end }}
