# Argo CD applies this first, and stops if a fixed value has changed. Its name must not depend on the values.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ list .Release.Name (lower .Chart.Name) | uniq | join "-" | replace "_" "-" }}-fixed-values
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "meshkit.labels" (list .) | nindent 4 }}
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
immutable: true
data:
  name: {{ include "meshkit.name" . | quote }}
  values: {{ include "meshkit.fixedValues" . | squote }}
  {{- if .Values.regions.witnessOnly }}
  witnessOnly: "true"
  {{- end }}
