{{/* Refuses wrong values. values.schema.json checks their types. */}}
{{- define "meshkit.checks" -}}
{{- $v := .Values }}
{{- if not (has (int $v.size) (list 3 5)) }}
  {{- fail (printf "cannot use `size: %v`: a cluster has an odd number of nodes, so that a majority survives failures. Set 3 or 5" $v.size) }}
{{- end }}
{{- if le (int $v.readOnly.firstId) (int $v.size) }}
  {{- fail (printf "cannot use `readOnly.firstId: %v`: the voters have the ids 1 to %v. Set a higher one, such as 101" $v.readOnly.firstId $v.size) }}
{{- end }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" (include "meshkit.name" .)) }}
  {{- fail (printf "cannot name the objects %q: it is not a short DNS label. Set `name` to at most 40 of a-z, 0-9 and -, beginning with a letter" (include "meshkit.name" .)) }}
{{- end }}
{{- include "meshkit.checkId" (list "mesh" $v.mesh) }}
{{- include "meshkit.checkId" (list "cluster" $v.cluster) }}
{{- include "meshkit.checkHost" (list "domain" $v.domain) }}
{{- include "meshkit.checkDuration" (list "history" $v.history) }}
{{- include "meshkit.checkDuration" (list "backup.every" $v.backup.every) }}
{{- include "meshkit.checkDuration" (list "certificates.authority.overlap" $v.certificates.authority.overlap) }}
{{- range $v.backup.recipients }}
  {{- if not (regexMatch "^(age1|ssh-)" .) }}
    {{- fail "cannot use `backup.recipients`: one is no public key. Give keys that begin with age1 or ssh-, as `age-keygen -y FILE` prints them" }}
  {{- end }}
  {{- if eq (include "meshkit.encryptBackups" $) "false" }}
    {{- fail "cannot use `backup.recipients`: `backup.encrypt` is false. Remove one of the two" }}
  {{- end }}
{{- end }}
{{- include "meshkit.checkAccess" $v }}
{{- include "meshkit.checkCertificates" $v }}
{{- with $v.regions.apiHost }}
  {{- if not (contains "{n}" .) }}
    {{- fail "cannot use `regions.apiHost`: each node needs its own name. Put {n} into it, as in node-{n}.eu-west.example.com" }}
  {{- end }}
  {{- include "meshkit.checkHost" (list "regions.apiHost" (replace "{n}" "1" .)) }}
{{- end }}
{{- if or $v.regions.follow $v.regions.passives $v.regions.witnessOnly }}{{ include "meshkit.checkRegions" $v }}{{ end }}
{{- range $key := list "node.id" "node.data_dir" "node.read_only" "mesh.id" "mesh.cluster" "mesh.members" "api.listen" "raft.listen" "tls.ca_file" "tls.cert_file" "tls.key_file" "auth.provider" "replication.follow" }}
  {{- $path := splitList "." $key }}
  {{- if hasKey (get $v.config (first $path) | default dict) (last $path) }}
    {{- fail (printf "cannot use `config.%s`: the chart sets this key. Remove it, and use the chart's own values" $key) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "meshkit.checkRegions" -}}
{{- $r := .regions }}
{{- range $r.passives }}{{ include "meshkit.checkId" (list "regions.passives" .) }}{{ end }}
{{- if and (or $r.passives $r.witnessOnly) (not $r.witness) }}
  {{- fail "cannot enrol regions without a witness. Set `regions.witness`" }}
{{- end }}
{{- if and $r.witness (not (regexMatch "^[a-z0-9.-]+:[0-9]{1,5}$" $r.witness)) }}
  {{- fail (printf "cannot use %q in `regions.witness`. Write HOST:PORT, as in witness.example.com:7400" $r.witness) }}
{{- end }}
{{- if not (or $r.apiHost $r.witnessOnly) }}
  {{- fail "cannot link to another region: it could not reach these nodes. Set `regions.apiHost`" }}
{{- end }}
{{- if not (or .certificates.issuerRef .certificates.authority.secret) }}
  {{- fail "cannot link to another region with the chart's own CA: all regions need the same one. Set `certificates.authority.secret` or `certificates.issuerRef`" }}
{{- end }}
{{- if and $r.witnessOnly (or .readOnly.count .services .monitoring.serviceMonitor) }}
  {{- fail "cannot use `readOnly`, `services` or `monitoring.serviceMonitor` with `regions.witnessOnly`: this release has no nodes. Remove them" }}
{{- end }}
{{- end }}

{{- define "meshkit.checkAccess" -}}
{{- $accounts := list }}
{{- $namespaces := dict }}
{{- range $i, $service := .services }}
  {{- include "meshkit.checkId" (list (printf "services[%d].name" $i) .name) }}
  {{- if not .serviceAccounts }}
    {{- fail (printf "cannot use the service %s: no pod could join it. Set its `serviceAccounts`, as in [shop/%s]" .name .name) }}
  {{- end }}
  {{- $accounts = concat $accounts .serviceAccounts }}
  {{- range $j, $namespace := .namespaces }}
    {{- include "meshkit.checkId" (list (printf "services[%d].namespaces[%d].name" $i $j) .name) }}
    {{- if hasKey $namespaces .name }}
      {{- fail (printf "cannot use the namespace %s twice: it belongs to one service. Name it once in `services`" .name) }}
    {{- end }}
    {{- $_ := set $namespaces .name true }}
  {{- end }}
{{- end }}
{{- range $i, $grant := .grants }}
  {{- if not .scopes }}
    {{- fail (printf "cannot use `grants[%d]`: it grants nothing. Set `scopes`, such as [mesh.read]" $i) }}
  {{- end }}
  {{- include "meshkit.checkScopes" .scopes }}
  {{- $accounts = append $accounts (.serviceAccount | default "") }}
{{- end }}
{{- range $accounts }}
  {{- if not (regexMatch "^[a-z0-9-]{1,63}/[a-z0-9.-]{1,253}$" .) }}
    {{- fail (printf "cannot grant rights to %q: it names no ServiceAccount. Write NAMESPACE/NAME, as in shop/orders" .) }}
  {{- end }}
  {{- if gt (sub (len $accounts) (len (without $accounts .))) 1 }}
    {{- fail (printf "cannot grant rights to %s twice: a ServiceAccount has one identity. Name it once in `services` and `grants`" .) }}
  {{- end }}
{{- end }}
{{- range $i, $provider := .providers }}
  {{- range .grant }}{{ include "meshkit.checkScopes" .scopes }}{{ end }}
  {{- if not (and (hasPrefix "https://" (toString .issuer)) (or .client_id .kubernetes)) }}
    {{- fail (printf "cannot use `providers[%d]`: it needs an `issuer` that begins with https://, and a `client_id` or `kubernetes: true`. For this cluster's ServiceAccounts, use `services` and `grants`" $i) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "meshkit.checkScopes" -}}
{{- range . }}
  {{- if not (regexMatch "^mesh\\.(admin|(read|observe|operate)(:(service|namespace)/.+)?)$" .) }}
    {{- fail (printf "cannot grant %q: it is not a scope. Write one such as mesh.read or mesh.operate:service/orders" .) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "meshkit.checkCertificates" -}}
{{- $c := .certificates }}
{{- range $c.hosts }}{{ include "meshkit.checkHost" (list "certificates.hosts" .) }}{{ end }}
{{- if and $c.issuerRef (not $c.issuerRef.name) }}
  {{- fail "cannot use `certificates.issuerRef`: its `name` is missing. Set the name of a cert-manager issuer" }}
{{- end }}
{{- if and $c.issuerRef $c.authority.secret }}
  {{- fail "cannot use both `certificates.issuerRef` and `certificates.authority.secret`: one CA signs. Remove one of them" }}
{{- end }}
{{- $overlapSeconds := 0 }}
{{- range regexFindAll "[0-9]+[smhd]" $c.authority.overlap -1 }}
  {{- $unit := get (dict "s" 1 "m" 60 "h" 3600 "d" 86400) (regexFind "[smhd]" .) }}
  {{- $overlapSeconds = add $overlapSeconds (mul (atoi (regexFind "[0-9]+" .)) $unit) }}
{{- end }}
{{- if gt (mul 6 $overlapSeconds) (mul $c.authority.days 86400) }}
  {{- fail "cannot replace the CA before it expires: `certificates.authority.overlap` is over a sixth of `certificates.authority.days`. Shorten it" }}
{{- end }}
{{- end }}

{{/* The following take (list KEY VALUE). */}}
{{- define "meshkit.checkId" -}}
{{- if not (last .) }}
  {{- fail (printf "cannot install: `%s` is missing. Set it to a name of a-z, 0-9, dots, - and _" (first .)) }}
{{- else if not (regexMatch "^[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?$" (last .)) }}
  {{- fail (printf "cannot use `%s: %s`: it is not a valid name. Use at most 64 of a-z, 0-9, dots, - and _, with a letter or digit at each end" (first .) (last .)) }}
{{- end }}
{{- end }}

{{- define "meshkit.checkHost" -}}
{{- if not (regexMatch "^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$" (last . | default "")) }}
  {{- fail (printf "cannot use %q in `%s`: it is not a DNS name. Write it in lower case, without a scheme or a port" (last . | default "") (first .)) }}
{{- end }}
{{- end }}

{{- define "meshkit.checkDuration" -}}
{{- if not (regexMatch "^([1-9][0-9]*[smhd])+$" (last . | default "")) }}
  {{- fail (printf "cannot use %q in `%s`: it is not a duration. Write a number and s, m, h or d, such as 6h" (last . | default "") (first .)) }}
{{- end }}
{{- end }}
