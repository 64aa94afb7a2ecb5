{{- /* Exists only during an upgrade that finds claims below storage.size, and may change only those. */}}
{{- with include "chronik.smallClaims" . }}
{{- $claims := splitList " " . }}
{{- $name := printf "%s-enlarge" (include "chronik.name" $) }}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  annotations: {{ toJson $hook }}
rules:
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  annotations: {{ toJson $hook }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1" "helm.sh/hook-output-log-policy" "hook-failed") $hook | toJson }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 1800
  template:
    metadata:
      labels:  # not those of the nodes, which services and the disruption budget select
        app.kubernetes.io/name: chronik-enlarge
        app.kubernetes.io/instance: {{ quote $.Release.Name }}
        sidecar.istio.io/inject: "false"  # a sidecar would keep the job from ending
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- include "chronik.podSettings" $ | nindent 6 }}
      containers:
        - name: enlarge
          {{- include "chronik.containerSettings" $ | nindent 10 }}
          command: {{ concat (list "python" "/etc/chronik/enlarge.py" $.Release.Namespace $.Values.storage.size) $claims | toJson }}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {cpu: 500m, memory: 128Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/chronik, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: {{ include "chronik.name" $ }}
{{- end }}
