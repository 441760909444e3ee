{{- if .Values.podMonitor.enabled }}
{{- $mesh := (include "taskmesh.config" . | fromJson).mesh }}
{{- $secret := include "taskmesh.secretName" (list . "monitoring") | quote }}
{{- $job := printf "taskmesh/%s/%s" (include "taskmesh.namespace" .) (include "taskmesh.name" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "taskmesh.selector" . | nindent 6 }}
  podMetricsEndpoints:
    {{- range $role, $port := dict "node" "metrics" "gateway" "https" }}
    - port: {{ $port }}
      scheme: https
      interval: {{ quote $.Values.podMonitor.interval }}
      {{- if eq $role "gateway" }}
      authorization:
        credentials: { name: {{ $secret }}, key: token }
      {{- end }}
      tlsConfig:
        # The certificates contain no pod IP.
        serverName: {{ $role }}.{{ $mesh }}
        ca:
          secret: { name: {{ $secret }}, key: ca.crt }
        cert:
          secret: { name: {{ $secret }}, key: tls.crt }
        keySecret: { name: {{ $secret }}, key: tls.key }
      relabelings:
        # The alerts need "taskmesh" in the job's name, and one job for the nodes of each mesh.
        - { action: replace, targetLabel: job, replacement: {{ $job }}/{{ $role }} }
        # A pod keeps its series when its IP address changes.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
    {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/taskmesh.rules.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
