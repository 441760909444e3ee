{{- $secrets := dict }}
{{- range $key, $entries := .Values.secrets }}
{{- if and $entries (not (get $.Values.existingSecrets $key)) }}
{{- $_ := set $secrets $key $entries }}
{{- end }}
{{- end }}
{{- if not (include "taskmesh.hasOwnRedis" .) }}
{{- $_ := unset $secrets "redis" }}
{{- with .Values.redis.url }}{{ $_ := set $secrets "redis" (dict "REDIS_URL" .) }}{{ end }}
{{- end }}
{{- if $secrets.files }}
{{- if ne (.Values.config.mesh | default "taskmesh") (include "taskmesh.name" .) }}
{{- fail "config.mesh and fullnameOverride differ: keep both as taskmesh init wrote them, because the certificates name them" }}
{{- end }}
{{- range until (int .Values.replicas) }}
{{- if not (hasKey $secrets.files (printf "node-%s-%d.crt" (include "taskmesh.name" $) .)) }}
{{- fail (printf "secrets.files has no certificate for the pod %s-%d: run taskmesh init --kubernetes with --replicas %d, and keep the fullnameOverride that it writes" (include "taskmesh.name" $) . (int $.Values.replicas)) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $key, $entries := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "taskmesh.metadata" (list $ (print "-" $key)) | nindent 2 }}
data:
  {{- range $name, $text := $entries }}
  {{ quote $name }}: {{ b64enc $text | quote }}
  {{- end }}
{{- end }}
