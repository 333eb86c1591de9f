{{/* Names and addresses. Lists are returned as JSON. */}}

{{- define "meshkit.name" -}}
{{ .Values.name | default .Release.Name }}
{{- end }}

{{- define "meshkit.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* The name of the Service of ready nodes. Every node's certificate has it. */}}
{{- define "meshkit.apiHost" -}}
{{ include "meshkit.name" . }}-api.{{ .Release.Namespace }}.svc.{{ .Values.domain }}
{{- end }}

{{- define "meshkit.readOnlyName" -}}
{{ include "meshkit.name" . }}-read-only
{{- end }}

{{/* A node's id, pod, Secret, host name in this cluster, and host name for all regions. Takes (list $ STATEFULSET ID). */}}
{{- define "meshkit.node" -}}
{{- $root := first . }}
{{- $set := index . 1 }}
{{- $id := last . }}
{{- $pod := printf "%s-%v" $set $id }}
{{- $host := printf "%s.%s.%s.svc.%s" $pod $set $root.Release.Namespace $root.Values.domain }}
{{- $apiHost := $root.Values.regions.apiHost | replace "{n}" (toString $id) | default $host }}
{{- $secret := printf "%s-node-%v" (include "meshkit.name" $root) $id }}
{{- toJson (dict "id" $id "pod" $pod "secret" $secret "host" $host "apiHost" $apiHost) }}
{{- end }}

{{/* The nodes of one StatefulSet. Takes (list $ STATEFULSET FIRST_ID COUNT). */}}
{{- define "meshkit.nodesOf" -}}
{{- $arguments := . }}
{{- $nodes := list }}
{{- range until (int (last .)) }}
  {{- $node := include "meshkit.node" (append (slice $arguments 0 2) (add . (index $arguments 2))) }}
  {{- $nodes = append $nodes (fromJson $node) }}
{{- end }}
{{- toJson $nodes }}
{{- end }}

{{/* The voters. */}}
{{- define "meshkit.nodes" -}}
{{ include "meshkit.nodesOf" (list . (include "meshkit.name" .) 1 (ternary .Values.size 0 (empty .Values.regions.witnessOnly))) }}
{{- end }}

{{- define "meshkit.readOnlyNodes" -}}
{{ include "meshkit.nodesOf" (list . (include "meshkit.readOnlyName" .) .Values.readOnly.firstId .Values.readOnly.count) }}
{{- end }}

{{- define "meshkit.allNodes" -}}
{{ concat (include "meshkit.nodes" . | fromJsonArray) (include "meshkit.readOnlyNodes" . | fromJsonArray) | toJson }}
{{- end }}

{{/* The certificates that the controller or cert-manager issues. */}}
{{- define "meshkit.certificates" -}}
{{- $days := .Values.certificates.days }}
{{- $shared := concat (list (include "meshkit.apiHost" .) "localhost") .Values.certificates.hosts }}
{{- $all := list }}
{{- range include "meshkit.allNodes" . | fromJsonArray }}
  {{- $identity := printf "spiffe://%s/cluster/%s/node/%v" $.Values.mesh $.Values.cluster .id }}
  {{- $hosts := concat (list .host .apiHost) $shared | uniq }}
  {{- $all = append $all (dict "secret" .secret "identity" $identity "hosts" $hosts "days" $days) }}
{{- end }}
{{- if .Values.regions.witnessOnly }}
  {{- $secret := printf "%s-witness" (include "meshkit.name" .) }}
  {{- $hosts := initial (splitList ":" .Values.regions.witness) }}
  {{- $all = append $all (dict "secret" $secret "identity" (printf "spiffe://%s/witness" .Values.mesh) "hosts" $hosts "days" $days) }}
{{- end }}
{{- if .Values.monitoring.serviceMonitor }}
  {{- $secret := printf "%s-metrics" (include "meshkit.name" .) }}
  {{- $identity := include "meshkit.metricsIdentity" . }}
  {{- $all = append $all (dict "secret" $secret "identity" $identity "hosts" list "days" $days) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- define "meshkit.metricsIdentity" -}}
spiffe://{{ .Values.mesh }}/client/prometheus
{{- end }}

{{- define "meshkit.authoritySecret" -}}
{{ .Values.certificates.authority.secret | default (printf "%s-ca" (include "meshkit.name" .)) }}
{{- end }}

{{/* This Kubernetes namespace, and those of all ServiceAccounts with a grant. */}}
{{- define "meshkit.clientNamespaces" -}}
{{- $accounts := list }}
{{- range .Values.services }}{{ $accounts = concat $accounts (.serviceAccounts | default list) }}{{ end }}
{{- range .Values.grants }}{{ $accounts = append $accounts .serviceAccount }}{{ end }}
{{- $namespaces := list .Release.Namespace }}
{{- range $accounts }}{{ $namespaces = append $namespaces (first (splitList "/" .)) }}{{ end }}
{{- uniq $namespaces | toJson }}
{{- end }}

{{/* The metadata of an object. Takes (list $ SUFFIX), and optionally further labels. */}}
{{- define "meshkit.metadata" -}}
{{- $root := first . -}}
name: {{ include "meshkit.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "meshkit.labels" (prepend (slice . 2) $root) | nindent 2 }}
{{- end }}

{{/* Takes (list $), and optionally further labels. Earlier ones win, and the value `labels` comes last. */}}
{{- define "meshkit.labels" -}}
{{- $all := dict "app.kubernetes.io/name" "meshkit" "app.kubernetes.io/instance" (include "meshkit.name" (first .)) }}
{{- range append (rest .) (first .).Values.labels }}
  {{- range $key, $value := . }}{{ $all = merge $all (dict $key (toString $value)) }}{{ end }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{- define "meshkit.anyAddress" -}}
{{ ternary "0.0.0.0" "[::]" (not .Values.ipv6) }}
{{- end }}
