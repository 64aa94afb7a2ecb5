{{- $name := include "chronik.name" . -}}
# Gives each pod its name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  clusterIP: None
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector: {{- include "chronik.labels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: raft, port: 9093}
    - {name: admin, port: 8080}
---
# Resolves to the pods that are ready and not being deleted, for files/before_stop.py.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-ready
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "chronik.labels" . | nindent 4 }}
  ports:
    - {name: raft, port: 9093}
---
# The first address of clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  sessionAffinity: ClientIP  # a login to the console is valid on one node
  {{- with .Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector: {{- include "chronik.labels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: admin, port: 8080}
    {{- if .Values.schemaRegistry.enabled }}
    - {name: registry, port: 8081}
    {{- end }}
    {{- if .Values.restProxy.enabled }}
    - {name: rest, port: 8082}
    {{- end }}
