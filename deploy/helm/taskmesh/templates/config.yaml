# Records the first settings of the release, from which later upgrades learn the defaults that it has relied on. It never
# changes. The current settings are in the StatefulSet.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
  annotations:
    kubernetes.io/description: The first settings of this release. Each pod has its own in the annotation taskmesh.dev/config.
data:
  cluster.config.json: {{ include "taskmesh.firstConfig" . | default (include "taskmesh.config" .) | toJson }}
