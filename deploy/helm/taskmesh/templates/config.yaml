apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
data:
  cluster.config.json: |
    {{- include "taskmesh.config" . | nindent 4 }}
