{{/* Compares the values with the installation. Without a cluster, as under Argo CD, `lookup` finds nothing. */}}

{{/* The values that the volumes' data depends on. */}}
{{- define "meshkit.fixedValues" -}}
{{ merge (pick .Values "mesh" "cluster" "size" "domain") (pick .Values.regions "apiHost") | toJson }}
{{- end }}

{{/* The voters' StatefulSet of this release, even under another name. A parent chart may have several aliases of this one. */}}
{{- define "meshkit.installed" -}}
{{- $found := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "meshkit.name" .) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $notes := .metadata.annotations | default dict }}
  {{- $isOwn := and (hasKey $notes "meshkit/checksum") (eq (get $notes "meta.helm.sh/release-name") $.Release.Name) }}
  {{- if and (not $found) $isOwn (eq (get $notes "meshkit/chart") $.Chart.Name) }}{{ $found = . }}{{ end }}
{{- end }}
{{- ternary $found dict (dig "metadata" "annotations" "meshkit/checksum" "" $found | ne "") | toJson }}
{{- end }}

{{- define "meshkit.checkFixed" -}}
{{- with include "meshkit.installed" . | fromJson }}
  {{- $claim := first .spec.volumeClaimTemplates }}
  {{- $old := get $claim.metadata.annotations "meshkit/fixed" | fromJson }}
  {{- $pairs := dict
        "name" (list .metadata.name (include "meshkit.name" $))
        "storage.className" (list ($claim.spec.storageClassName | default "") $.Values.storage.className) }}
  {{- range $key, $value := include "meshkit.fixedValues" $ | fromJson }}
    {{- $_ := set $pairs (replace "apiHost" "regions.apiHost" $key) (list (get $old $key) $value) }}
  {{- end }}
  {{- $_ := set $pairs "regions.witnessOnly" (list false (not (empty $.Values.regions.witnessOnly))) }}
  {{- $sizes := list $claim.spec.resources.requests.storage $.Values.storage.size }}
  {{- if ne (include "meshkit.bytes" (first $sizes)) (include "meshkit.bytes" (last $sizes)) }}
    {{- $_ := set $pairs "storage.size" $sizes }}
  {{- end }}
  {{- $backups := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print .metadata.name "-backups") }}
  {{- with and $backups $.Values.backup.enabled $.Values.backup.storage.className }}
    {{- $_ := set $pairs "backup.storage.className" (list ($backups.spec.storageClassName | default "") .) }}
  {{- end }}
  {{- range $key, $pair := $pairs }}
    {{- if ne (toString (first $pair)) (toString (last $pair)) }}
      {{- fail (printf "cannot change `%s` from %q to %q: it is fixed for this installation, and nothing was changed. Set the earlier value, or use --reset-then-reuse-values" $key (toString (first $pair)) (toString (last $pair))) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A quantity as a number. Kubernetes stores 1.5Gi as 1536Mi. */}}
{{- define "meshkit.bytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- range get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5) (trunc 1 $unit | upper) | int | until }}
  {{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{/* Prints "true" or "false". Without the value, an installation keeps its rule, because it may lack the machines. */}}
{{- define "meshkit.oneVoterPerMachine" -}}
{{- $installed := include "meshkit.installed" . | fromJson }}
{{- if kindIs "bool" .Values.oneVoterPerMachine }}{{ .Values.oneVoterPerMachine }}
{{- else if $installed }}{{ get $installed.metadata.annotations "meshkit/one-voter-per-machine" }}
{{- else }}true
{{- end }}
{{- end }}

{{/* Prints "true" or "false". Without the value, an installation keeps its rule, because its operator may have no copy of a key. */}}
{{- define "meshkit.encryptBackups" -}}
{{- $installed := include "meshkit.installed" . | fromJson }}
{{- if kindIs "bool" .Values.backup.encrypt }}{{ .Values.backup.encrypt }}
{{- else if and $installed (not .Values.backup.recipients) }}{{ get $installed.metadata.annotations "meshkit/encrypt-backups" | default "false" }}
{{- else }}true
{{- end }}
{{- end }}

{{/* The name of the Secret in which the controller creates the key of the backups. Empty if they need none. */}}
{{- define "meshkit.backupKeySecret" -}}
{{- $hasBackups := and .Values.backup.enabled (not .Values.regions.witnessOnly) }}
{{- if and $hasBackups (not .Values.backup.recipients) (eq (include "meshkit.encryptBackups" .) "true") }}
  {{- include "meshkit.name" . }}-backup-key
{{- end }}
{{- end }}
