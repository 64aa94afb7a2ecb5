{{- $external := .Values.external }}
{{- if $external.type }}
{{- if and (or $external.hosts (eq $external.type "LoadBalancer")) (lt (len $external.hosts) (include "chronik.replicas" . | int)) }}
{{- fail "clients connect to each pod by a name of its own: list one for each replica in external.hosts" }}
{{- end }}
{{- if and $external.sourceRanges (ne $external.type "LoadBalancer") }}
{{- fail "external.sourceRanges restricts only a LoadBalancer: remove it, and protect the node ports with a firewall" }}
{{- end }}
{{- range until (include "chronik.replicas" . | int) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chronik.name" $ }}-{{ . }}-external
  labels: {{- include "chronik.labels" $ | nindent 4 }}
  annotations: {{ toJson $external.annotations }}
spec:
  type: {{ $external.type }}
  {{- with $.Values.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  publishNotReadyAddresses: true  # a node with a full disk is not ready, but serves readers
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "chronik.name" $ }}-{{ . }}
  ports:
    - name: external
      port: 9094
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort . }}
      {{- end }}
{{- end }}
{{- end }}
