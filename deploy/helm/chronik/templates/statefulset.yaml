{{- $name := include "chronik.name" . }}
{{- $pod := include "chronik.pod" . }}
{{- $strategy := .Values.updateStrategy | default "RollingUpdate" }}
{{- $checksum := print $strategy $pod | sha256sum }}
{{- include "chronik.checkScaleDown" . }}
{{- if eq $strategy "RollingUpdate" }}
{{- include "chronik.checkRestart" (dict "root" . "checksum" $checksum) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
  annotations:
    checksum/pods: {{ quote $checksum }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ include "chronik.replicas" . }}
  podManagementPolicy: Parallel  # no node is ready without a majority; upgrades still go one by one
  updateStrategy:
    type: {{ $strategy }}
    {{- if eq $strategy "OnDelete" }}
    rollingUpdate: null  # Kubernetes has filled it in for the chart 0.3.0, and refuses it here
    {{- end }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "chronik.labels" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "chronik.firstSize" . }}
