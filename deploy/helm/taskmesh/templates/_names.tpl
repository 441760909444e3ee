{{- define "taskmesh.name" -}}
{{- .Values.fullnameOverride | default .Release.Name -}}
{{- end -}}

{{- define "taskmesh.namespace" -}}
{{- $namespace := .Values.namespaceOverride | default .Release.Namespace -}}
{{- if not (has .Release.Namespace (list $namespace "default")) -}}
{{- fail (printf "these values are for the namespace %s: pass --namespace %s, or run taskmesh init --kubernetes %s with another --out" $namespace $namespace .Release.Namespace) -}}
{{- end -}}
{{- $namespace -}}
{{- end -}}

{{/* A pod's host name is its name followed by this. The search path supplies the cluster's domain. */}}
{{- define "taskmesh.domain" -}}
{{- include "taskmesh.name" . }}-headless.{{ include "taskmesh.namespace" . }}.svc
{{- end -}}

{{- define "taskmesh.selector" -}}
app.kubernetes.io/name: taskmesh
app.kubernetes.io/instance: {{ include "taskmesh.name" . | quote }}
{{- end -}}

{{/* Takes the root context and a suffix for the name. Ends with the labels, so that more can follow. */}}
{{- define "taskmesh.metadata" -}}
{{- $ := index . 0 -}}
name: {{ print (include "taskmesh.name" $) (index . 1) | quote }}
namespace: {{ include "taskmesh.namespace" $ | quote }}
labels:
  {{- include "taskmesh.selector" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
{{- end -}}

{{/* Takes the root context and a key of `secrets`. */}}
{{- define "taskmesh.secretName" -}}
{{- $ := index . 0 -}}
{{- $key := index . 1 -}}
{{- $existing := get $.Values.existingSecrets $key -}}
{{- if not (or $existing (get $.Values.secrets $key)) -}}
{{- fail (printf "secrets.%s is empty: pass the secrets.json of taskmesh init --kubernetes with -f, or set existingSecrets.%s" $key $key) -}}
{{- end -}}
{{- $existing | default (printf "%s-%s" (include "taskmesh.name" $) $key) -}}
{{- end -}}

{{- define "taskmesh.image" -}}
{{- with .Values.image -}}
{{- required "image.repository is empty: set it to the image that you built from the Dockerfile" .repository -}}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ kindIs "string" .tag | ternary .tag (int64 .tag) | default $.Chart.AppVersion }}{{ end -}}
{{- end -}}
{{- end -}}
