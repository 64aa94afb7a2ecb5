{{/* What an upgrade needs to know of the running release. `helm template` cannot look anything up, and gets the result for a new one. */}}

{{/* The number of pods. An upgrade that does not name it keeps it. */}}
{{- define "chronik.replicas" -}}
{{- $count := .Values.replicas | default (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "chronik.name" .) | dig "spec" "replicas" 0) }}
{{- if not $count }}
{{- /* After a pause or an uninstall, any of the claims may hold data. */}}
{{- $count = 3 }}
{{- $prefix := printf "data-%s-" (include "chronik.name" .) }}
{{- range lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" | dig "items" list }}
{{- if regexMatch (printf "^%s[0-9]+$" $prefix) .metadata.name }}
{{- $count = max $count (trimPrefix $prefix .metadata.name | add1) }}
{{- end }}
{{- end }}
{{- end }}
{{- int $count }}
{{- end }}

{{/* "" unless the pod is ready and not being deleted. */}}
{{- define "chronik.isServing" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
{{- range dig "status" "conditions" list . }}
{{- ternary "true" "" (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses to remove a serving pod that could not move its data away. That of a decommissioned node does not serve. */}}
{{- define "chronik.checkScaleDown" -}}
{{- $name := include "chronik.name" . }}
{{- $wanted := include "chronik.replicas" . | int }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- range untilStep $wanted $running 1 }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- if include "chronik.isServing" $pod }}
{{- $refusal := printf "replicas is %d, which would remove %s-%d with its data" $wanted $name . }}
{{- $advice := printf "Keep replicas=%d, or first run `chronik decommission N` for each pod that shall go" $running }}
{{- if lt $wanted 3 }}
{{- fail (printf "%s: fewer than three nodes cannot hold three replicas of a partition. %s" $refusal $advice) }}
{{- else if not (and (include "chronik.movesData" $) (dig "metadata" "annotations" "chronik/moves-data" "" $pod)) }}
{{- fail (printf "%s: only a pod that was started with moveDataOnScaleDown moves it away. %s" $refusal $advice) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A quantity such as 20Gi in bytes. */}}
{{- define "chronik.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- $number := regexFind "^[0-9.]+([eE][0-9]+)?" . }}
{{- $unit := trimPrefix $number . }}
{{- if not (and $number (hasKey $units $unit)) }}
{{- fail (printf "storage.size is %q; write a size such as 20Gi" .) }}
{{- end }}
{{- mulf $number (get $units $unit) | int64 }}
{{- end }}

{{/* The size in the StatefulSet's template for claims. It cannot change, so enlarge.yaml raises the claims themselves. */}}
{{- define "chronik.firstSize" -}}
{{- $size := .Values.storage.size }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "chronik.name" .) }}
{{- $first := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- if lt (include "chronik.bytes" $size | int64) (include "chronik.bytes" $first | int64) }}
{{- fail (printf "storage.size is %s, but volumes cannot shrink: set it to %s or more" $size $first) }}
{{- end }}
{{- $size = $first }}
{{- end }}
{{- $size }}
{{- end }}

{{/* The names of the claims that are smaller than storage.size, or will be when they are made; separated by spaces. */}}
{{- define "chronik.smallClaims" -}}
{{- $wanted := include "chronik.bytes" .Values.storage.size | int64 }}
{{- $first := include "chronik.firstSize" . }}
{{- $small := list }}
{{- if lt (include "chronik.bytes" $first | int64) $wanted }}
{{- range until (include "chronik.replicas" . | int) }}
{{- $claim := printf "data-%s-%d" (include "chronik.name" $) . }}
{{- $size := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim | dig "spec" "resources" "requests" "storage" $first }}
{{- if lt (include "chronik.bytes" $size | int64) $wanted }}
{{- $small = append $small $claim }}
{{- end }}
{{- end }}
{{- end }}
{{- join " " $small }}
{{- end }}

{{/* Refuses to restart pods while one is down. Kubernetes begins with the highest number, whatever the state of the lower ones.
That is harmless if only the highest is down, and if there is no majority to lose. `checksum`: that of the new pods. */}}
{{- define "chronik.checkRestart" -}}
{{- $name := include "chronik.name" .root }}
{{- $namespace := .root.Release.Namespace }}
{{- $running := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- if and $running (ne (dig "metadata" "annotations" "checksum/pods" "" $running) .checksum) }}
{{- $count := min $running.spec.replicas (include "chronik.replicas" .root) }}
{{- $down := list }}
{{- range until (int $count) }}
{{- $podName := printf "%s-%d" $name . }}
{{- if not (include "chronik.isServing" (lookup "v1" "Pod" $namespace $podName)) }}
{{- $down = append $down $podName }}
{{- end }}
{{- end }}
{{- $highest := printf "%s-%d" $name (sub $count 1) }}
{{- $hasMajority := gt (mul 2 (sub $count (len $down))) $count }}
{{- if and $hasMajority (without $down $highest) }}
{{- $flags := "--set updateStrategy=OnDelete" }}
{{- if and $running.spec.updateStrategy.rollingUpdate (not (hasPrefix "v3" .root.Capabilities.HelmVersion.Version)) }}
{{- $flags = print $flags " --server-side=false" }}{{/* a server-side apply cannot remove a field that Kubernetes has filled in */}}
{{- end }}
{{- $advice := printf "Upgrade when all pods are ready. If this upgrade is the repair, add %s, delete the pods that are down, and when they are ready, upgrade with --set updateStrategy=RollingUpdate" $flags }}
{{- fail (printf "this upgrade would stop a further pod while %s is not ready, and partitions would lose their majority. %s" (join ", " $down) $advice) }}
{{- end }}
{{- end }}
{{- end }}
