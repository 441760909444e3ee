{{- $config := include "taskmesh.config" . | fromJson }}
# Gives each pod its host name. The pods must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "taskmesh.metadata" (list . "-headless") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "taskmesh.selector" . | nindent 4 }}
  ports:
    - { name: grpc, port: {{ int $config.nodes.grpcPort }}, targetPort: grpc, appProtocol: tls }
---
apiVersion: v1
kind: Service
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector:
    {{- include "taskmesh.selector" . | nindent 4 }}
  ports:
    - { name: https, port: {{ int $config.gateway.port }}, targetPort: https, appProtocol: https }
    - { name: grpc, port: {{ int $config.nodes.grpcPort }}, targetPort: grpc, appProtocol: tls }
