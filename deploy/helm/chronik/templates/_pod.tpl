{{/* What the pods of nodes and of jobs have in common. */}}
{{- define "chronik.podSettings" -}}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- with .Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "chronik.containerSettings" -}}
{{- $repository := required "build deploy/Dockerfile, push the image, and set image.repository" .Values.image.repository }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
image: "{{ $repository }}:{{ kindIs "string" $tag | ternary $tag (int64 $tag) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The pod of a node. With `helm upgrade --reuse-values`, values that an older chart lacked are missing. */}}
{{- define "chronik.pod" -}}
{{- $name := include "chronik.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "chronik.domain" .) }}
{{- $stopWait := dig "stopWaitSeconds" 3600 .Values.AsMap | int }}
{{- $external := .Values.external -}}
metadata:
  labels: {{- include "chronik.labels" . | nindent 4 }}
    {{- range $label, $value := .Values.podLabels }}
    {{- if hasKey (include "chronik.labels" $ | fromYaml) $label }}
    {{- fail (printf "podLabels cannot change %s, by which the pods are found: remove it" $label) }}
    {{- end }}
    {{ quote $label }}: {{ kindIs "float64" $value | ternary (toJson $value) $value | quote }}
    {{- end }}
  annotations:
    checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum | quote }}
    {{- if include "chronik.movesData" . }}
    chronik/moves-data: "true"
    {{- end }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ $name }}
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ add $stopWait 604800 }}  # a pod that leaves gets a week to move its data
  {{- include "chronik.podSettings" . | nindent 2 }}
  {{- if .Values.onePerMachine }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "chronik.labels" . | nindent 14 }}
  {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "chronik.labels" . | nindent 10 }}
  containers:
    - name: chronik
      {{- include "chronik.containerSettings" . | nindent 6 }}
      command: [sh, /etc/chronik/start.sh]
      envFrom: {{ toJson .Values.envFrom }}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          value: {{ quote .Release.Namespace }}
        - name: POD_IPS
          valueFrom: {fieldRef: {fieldPath: status.podIPs}}
        - name: CHRONIK_ADVERTISED_NODE_ADDR
          value: {{ $host }}:9093
        - name: KAFKA_LISTENERS
          value: INTERNAL://:9092{{ if $external.type }},EXTERNAL://:9094{{ end }}
        - name: KAFKA_ADVERTISED_LISTENERS
          value: INTERNAL://{{ $host }}:9092
        - name: KAFKA_LISTENER_SECURITY_PROTOCOL_MAP
          value: INTERNAL:{{ .Values.protocol }},EXTERNAL:{{ $external.protocol }}
        {{- if $external.type }}
        - name: EXTERNAL_TYPE
          value: {{ $external.type }}
        - name: FIRST_NODE_PORT
          value: {{ quote $external.firstNodePort }}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        {{- end }}
        {{- if eq .Values.rack.from "pod" }}
        - name: ZONE
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        {{- else if eq .Values.rack.from "node" }}
        - name: MACHINE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- end }}
        {{- if and .Values.restProxy.enabled (not (hasKey .Values.config "rest_proxy_url")) }}
        - name: CHRONIK_REST_PROXY_URL  # a consumer lives on one node
          value: {{ if .Values.tls.secretName }}https{{ else }}http{{ end }}://{{ $host }}:8082
        {{- end }}
        {{- with .Values.remote.keys }}
        {{- if .secretName }}
        - name: CHRONIK_REMOTE_ACCESS_KEY
          valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: {{ quote .accessKey }}}}
        - name: CHRONIK_REMOTE_SECRET_KEY
          valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: {{ quote .secretKey }}}}
        {{- end }}
        {{- end }}
        {{- with .Values.remote.restoreFrom }}
        - name: RESTORE_FROM
          value: {{ quote . }}
        {{- with $.Values.remote.restoreAt }}
        - name: RESTORE_AT
          value: {{ quote . }}
        {{- end }}
        {{- if $.Values.remote.allowPartial }}
        - name: ALLOW_PARTIAL
          value: "true"
        {{- end }}
        {{- if $.Values.remote.takeOver }}
        - name: TAKE_OVER
          value: "true"
        {{- end }}
        {{- end }}
        {{- with .Values.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: kafka, containerPort: 9092}
        - {name: raft, containerPort: 9093}
        - {name: admin, containerPort: 8080}
        {{- if .Values.schemaRegistry.enabled }}
        - {name: registry, containerPort: 8081}
        {{- end }}
        {{- if .Values.restProxy.enabled }}
        - {name: rest, containerPort: 8082}
        {{- end }}
      lifecycle:
        preStop:
          exec:
            command: [python, /etc/chronik/before_stop.py, {{ $name }}-ready.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}, {{ quote $stopWait }}]
      startupProbe:  # a node that waits for the others must not be restarted
        httpGet: {path: /health/live, port: admin}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: {{ if .Values.remote.restoreFrom }}302400{{ else }}300{{ end }}  # a restore opens only the Raft port, and gets a week
        terminationGracePeriodSeconds: 60
      livenessProbe:
        httpGet: {path: /health/live, port: admin}
        timeoutSeconds: 5
        failureThreshold: 6
        terminationGracePeriodSeconds: 60  # a node that hangs is not waited for
      readinessProbe:  # with full disks, clients must still reach the nodes to read and to delete
        httpGet: {path: "/health/ready?exclude=disk_full", port: admin}
        periodSeconds: 5
        timeoutSeconds: 5
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/chronik}
        - {name: config, mountPath: /etc/chronik, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if .Values.tls.secretName }}
        - {name: tls, mountPath: /etc/chronik-tls, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    - name: config
      configMap:
        name: {{ $name }}
    - name: tmp
      emptyDir: {}
    {{- with .Values.tls.secretName }}
    - name: tls
      secret:
        secretName: {{ quote . }}
    {{- end }}
{{- end }}
