{{- $name := include "meshkit.name" . }}
{{- $labels := .Values.monitoring.labels }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "meshkit.metadata" (list . "" $labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ $name }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: api
      scheme: https
      interval: 15s
      tlsConfig:
        serverName: {{ include "meshkit.apiHost" . }}
        ca:
          configMap: {name: {{ $name }}-client, key: ca.crt}
        cert:
          secret: {name: {{ $name }}-metrics, key: tls.crt}
        keySecret: {name: {{ $name }}-metrics, key: tls.key}
      # The rules and dashboards need one job per mesh, and `node_cluster`. Some metrics have the dropped labels.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote .Values.mesh }}}
        - {action: replace, targetLabel: node_cluster, replacement: {{ quote .Values.cluster }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: labeldrop, regex: namespace|service}
{{- if .Values.backup.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "meshkit.metadata" (list . "-backup" $labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {app: {{ $name }}-backup}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ print .Values.mesh "-backup" | quote }}}
        - {action: replace, targetLabel: instance, replacement: {{ quote .Values.cluster }}}
{{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
{{- $groups := list }}
{{- $rules := .Files.Glob "files/rules/*.yml" }}
{{- if not $rules }}
  {{- fail "cannot use `monitoring.rules`: this copy of the chart lacks the folder files/rules. Install the chart's archive from the release" }}
{{- end }}
{{- range $path, $_ := $rules }}
  {{- $groups = concat $groups ($.Files.Get $path | fromYaml).groups }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "meshkit.metadata" (list . "" $labels) | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
{{- $dashboards := .Files.Glob "files/dashboards/*.json" }}
{{- if not $dashboards }}
  {{- fail "cannot use `monitoring.dashboards`: this copy of the chart lacks the folder files/dashboards. Install the chart's archive from the release" }}
{{- end }}
{{- range $path, $_ := $dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $suffix := print "-dashboard-" (base $path | trimSuffix ".json") }}
  {{- include "meshkit.metadata" (list $ $suffix (merge (dict) $labels (dict "grafana_dashboard" "1"))) | nindent 2 }}
data:
  meshkit-{{ base $path }}: {{ $.Files.Get $path | fromJson | toJson | quote }}
{{- end }}
{{- end }}
