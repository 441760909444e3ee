{{- define "taskmesh.hasOwnRedis" -}}
{{- if and .Values.redis.url .Values.redis.urlSecret -}}
{{- fail "set redis.url or redis.urlSecret, not both" -}}
{{- end -}}
{{- if not (or .Values.redis.url .Values.redis.urlSecret) }}true{{ end -}}
{{- end -}}

{{/* The container's memory limit in MiB. */}}
{{- define "taskmesh.memoryMb" -}}
{{- $limit := dig "limits" "memory" "" .Values.resources -}}
{{- $text := ternary (printf "%.0f" (float64 $limit)) (toString $limit) (kindIs "float64" $limit) -}}
{{- $number := regexFind "^[0-9.]+" $text -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $memoryMb := divf (mulf $number (get $units (trimPrefix $number $text))) 1048576 | int -}}
{{- $minimumGb := include "taskmesh.hasOwnRedis" . | empty | ternary 1 2 -}}
{{- if lt $memoryMb (mul $minimumGb 1024) -}}
{{- fail (printf "resources.limits.memory is %q: set it to %dGi or more" $text $minimumGb) -}}
{{- end -}}
{{- $memoryMb -}}
{{- end -}}

{{/* Empty unless the release is installed. */}}
{{- define "taskmesh.firstConfig" -}}
{{- with lookup "v1" "ConfigMap" (include "taskmesh.namespace" .) (include "taskmesh.name" .) -}}
{{- get .data "cluster.config.json" -}}
{{- end -}}
{{- end -}}

{{/* The cluster.config.json of every pod. The StatefulSet adds what differs between pods as environment variables. */}}
{{- define "taskmesh.config" -}}
{{- $replicas := int .Values.replicas -}}
{{- if eq $replicas 2 -}}
{{- fail "replicas is 2, and such a mesh stops if either pod fails: use 1, 3 or 5" -}}
{{- end -}}
{{- if dig "redis" "url" "" .Values.config -}}
{{- fail "config.redis.url would not be stored in a Secret: set redis.url instead" -}}
{{- end -}}
{{- $production := .Files.Get "files/production.json" | fromJson -}}
{{- $mesh := .Values.config.mesh | default "taskmesh" -}}
{{- $memoryMb := include "taskmesh.memoryMb" . | int -}}
{{- $heapMb := div $memoryMb 4 -}}
{{- $redis := $production.managedRedis -}}
{{- if include "taskmesh.hasOwnRedis" . -}}
{{- $sentinels := list -}}
{{- range until $replicas -}}
{{- $sentinels = append $sentinels (printf "%s-%d.%s:%d" (include "taskmesh.name" $) . (include "taskmesh.domain" $) (int $production.sentinelPort)) -}}
{{- end -}}
{{- $redis = merge (dict "name" $mesh "sentinels" $sentinels "ca" "/secrets/ca.crt" "maxMemoryMb" (div $memoryMb 4)) $production.ownRedis -}}
{{- $heapMb = div $memoryMb 8 -}}
{{- end -}}
{{- /* The backlog is in Redis, so a larger heap would only delay garbage collection. */ -}}
{{- $heapMb = min $heapMb 4096 -}}
{{- $pods := dict
  "mesh" $mesh
  "nodes" (dict "count" $replicas "voters" (ternary 5 3 (ge $replicas 5)) "host" "0.0.0.0" "dataDir" "/data" "heapMb" $heapMb)
  "gateway" (dict "host" "0.0.0.0" "heapMb" $heapMb)
  "metrics" (dict "host" "0.0.0.0")
  "redis" $redis
  "tls" (dict "folder" "/secrets")
  "access" (dict "tokensFile" "/secrets/tokens.json")
-}}
{{- mergeOverwrite $production.common $pods (deepCopy .Values.config) | toPrettyJson -}}
{{- end -}}
