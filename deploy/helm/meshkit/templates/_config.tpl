{{/* The nodes' node.toml. Each pod sets node.id, tls.cert_file and tls.key_file in its environment. */}}
{{- define "meshkit.nodeToml" -}}
{{- $v := .Values }}
{{- $members := list }}
{{- range include "meshkit.nodes" . | fromJsonArray }}
  {{- $members = append $members (dict "id" .id "raft" (printf "%s:7501" .host) "api" (printf "%s:7401" .apiHost)) }}
{{- end }}
{{- $kubernetes := dict "kubernetes" true "grant" (include "meshkit.grants" . | fromJsonArray) }}
{{- $config := dict
      "node" (dict "data_dir" "/var/lib/meshkit/data")
      "mesh" (dict "id" $v.mesh "cluster" $v.cluster "region" $v.region "members" $members)
      "api" (dict "listen" (print (include "meshkit.anyAddress" .) ":7401"))
      "raft" (dict "listen" (print (include "meshkit.anyAddress" .) ":7501"))
      "tls" (dict "ca_file" "/run/meshkit/ca.crt")
      "auth" (dict "provider" (prepend $v.providers $kubernetes))
      "retention" (dict "initial_history_ms" $v.history)
      "log" (dict "format" "json") }}
{{- with $v.regions.follow }}{{ $_ := set $config "replication" (dict "follow" .) }}{{ end }}
{{- $config = mergeOverwrite $config (deepCopy $v.config) }}
{{- if $v.tokenKeys }}
  {{- $_ := set $config.auth "key_files" (append ($config.auth.key_files | default list) "jwt.pub") }}
{{- end }}
{{- if $v.monitoring.serviceMonitor }}
  {{- $binding := dict "spiffe" (include "meshkit.metricsIdentity" .) "scopes" (list "mesh.observe") }}
  {{- $_ := set $config.auth "binding" (append ($config.auth.binding | default list) $binding) }}
{{- end }}
{{- include "meshkit.toml" $config }}
{{- end }}

{{- define "meshkit.witnessToml" -}}
{{- $config := dict
      "witness" (dict "mesh" .Values.mesh "listen" (print (include "meshkit.anyAddress" .) ":7400") "data_dir" "/var/lib/meshkit/data")
      "tls" (dict "ca_file" "/run/meshkit/ca.crt" "cert_file" "/run/meshkit/witness.crt" "key_file" "/run/meshkit/witness.key")
      "log" (dict "format" "json") }}
{{- include "meshkit.toml" (mergeOverwrite $config (deepCopy .Values.config)) }}
{{- end }}

{{- define "meshkit.toml" -}}
{{- range $section, $keys := . }}

[{{ $section }}]
  {{- range $key, $value := $keys }}
{{ $key }} = {{ include "meshkit.tomlValue" $value }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The grants of this cluster's ServiceAccounts. */}}
{{- define "meshkit.grants" -}}
{{- $own := list "admin" }}
{{- if .Values.backup.enabled }}{{ $own = append $own "backup" }}{{ end }}
{{- $hasCount := not (kindIs "invalid" .Values.readOnly.count) }}
{{- if or $hasCount .Values.regions.passives (include "meshkit.namespaces" . | fromJson) }}{{ $own = append $own "controller" }}{{ end }}
{{- $grants := list }}
{{- range $own }}
  {{- $subject := printf "system:serviceaccount:%s:%s-%s" $.Release.Namespace (include "meshkit.name" $) . }}
  {{- $grants = append $grants (dict "subject" $subject "scopes" (list (ternary "mesh.backup" "mesh.admin" (eq . "backup")))) }}
{{- end }}
{{- range $service := .Values.services }}
  {{- range .serviceAccounts }}
    {{- $subject := print "system:serviceaccount:" (replace "/" ":" .) }}
    {{- $grants = append $grants (dict "subject" $subject "service" $service.name) }}
  {{- end }}
{{- end }}
{{- range .Values.grants }}
  {{- $subject := print "system:serviceaccount:" (replace "/" ":" .serviceAccount) }}
  {{- $grants = append $grants (dict "subject" $subject "scopes" .scopes) }}
{{- end }}
{{- toJson $grants }}
{{- end }}

{{/* A value as TOML, with one line for each table of a list. Helm's toToml would write integers as floats. */}}
{{- define "meshkit.tomlValue" -}}
{{- if kindIs "map" . }}
  {{- $pairs := list }}
  {{- range $key, $value := . }}
    {{- $pairs = append $pairs (printf "%s = %s" $key (include "meshkit.tomlValue" $value)) }}
  {{- end }}
  {{- printf "{ %s }" (join ", " $pairs) }}
{{- else if and (kindIs "slice" .) . (kindIs "map" (first .)) }}
  {{- print "[" }}
  {{- range . }}{{ include "meshkit.tomlValue" . | nindent 2 }},{{ end }}
  {{- print "\n]" }}
{{- else }}
  {{- toRawJson . }}
{{- end }}
{{- end }}

{{/* The mesh's namespaces that the controller applies. A region that follows another gets them from there. */}}
{{- define "meshkit.namespaces" -}}
{{- $namespaces := dict }}
{{- range $service := ternary .Values.services list (empty .Values.regions.follow) }}
  {{- range .namespaces }}
    {{- $_ := set $namespaces .name (set (omit . "name") "service" $service.name) }}
  {{- end }}
{{- end }}
{{- toJson $namespaces }}
{{- end }}

{{/* The controller's settings, which node/src/commands/kubernetes/settings.rs reads. */}}
{{- define "meshkit.controllerJson" -}}
{{- $v := .Values }}
{{- $endpoints := list }}
{{- range include "meshkit.nodes" . | fromJsonArray }}
  {{- $endpoints = append $endpoints (printf "https://%s:7401" .host) }}
{{- end }}
{{- $settings := dict
      "name" (include "meshkit.name" .)
      "mesh" $v.mesh
      "cluster" $v.cluster
      "checksum" (include "meshkit.statefulSetSpec" . | sha256sum)
      "endpoints" $endpoints
      "minReadySeconds" $v.minReadySeconds
      "certificates" (include "meshkit.certificates" . | fromJsonArray)
      "trust" $v.certificates.trust
      "clientNamespaces" (include "meshkit.clientNamespaces" . | fromJsonArray)
      "namespaces" (include "meshkit.namespaces" . | fromJson) }}
{{- if not $v.certificates.issuerRef }}
  {{- $authority := dict "secret" (include "meshkit.authoritySecret" .) "isManaged" (empty $v.certificates.authority.secret) }}
  {{- $_ := set $settings "authority" (merge $authority (pick $v.certificates.authority "days" "overlap")) }}
{{- end }}
{{- if not (kindIs "invalid" $v.readOnly.count) }}
  {{- $nodes := list }}
  {{- range include "meshkit.readOnlyNodes" . | fromJsonArray }}
    {{- $nodes = append $nodes (dict "id" .id "raft" (printf "%s:7501" .host) "api" (printf "%s:7401" .apiHost)) }}
  {{- end }}
  {{- $suffix := printf ".%s.%s.svc.%s:7501" (include "meshkit.readOnlyName" .) .Release.Namespace $v.domain }}
  {{- $_ := set $settings "readOnly" (dict "raftSuffix" $suffix "nodes" $nodes) }}
{{- end }}
{{- if and $v.regions.passives (not $v.regions.follow) }}
  {{- $_ := set $settings "regions" (pick $v.regions "passives" "witness") }}
{{- end }}
{{- with include "meshkit.backupKeySecret" . }}{{ $_ := set $settings "backupKeySecret" . }}{{ end }}
{{- toPrettyJson $settings }}
{{- end }}
