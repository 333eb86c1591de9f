{{/* The StatefulSet's spec. The controller acts only on the StatefulSet that has its checksum. */}}
{{- define "meshkit.statefulSetSpec" -}}
{{- $name := include "meshkit.name" . -}}
serviceName: {{ $name }}
replicas: {{ .Values.size }}
# The pod with the ordinal N is node N.
ordinals: {start: 1}
# Readiness needs a quorum, so the pods must start together.
podManagementPolicy: Parallel
# A RollingUpdate would stop a ready pod while another is down. The controller replaces the pods instead.
updateStrategy: {type: OnDelete}
minReadySeconds: {{ .Values.minReadySeconds }}
selector:
  matchLabels: {app: {{ $name }}}
template:
  {{- include "meshkit.nodePod" . | nindent 2 | replace "\n  \n" "\n\n" }}
volumeClaimTemplates:
  - metadata:
      name: data
      # Kubernetes refuses any change of this template. That protects the values which the volumes' data depends on.
      annotations:
        meshkit/fixed: {{ include "meshkit.fixedValues" . | squote }}
    spec:
      {{- include "meshkit.claimSpec" .Values.storage | nindent 6 }}
{{- end }}

{{/* The pod of a voter, or with .isReadOnly that of a read-only node. */}}
{{- define "meshkit.nodePod" -}}
{{- $name := include "meshkit.name" . }}
{{- $app := ternary $name (include "meshkit.readOnlyName" .) (empty .isReadOnly) -}}
metadata:
  labels: {{ include "meshkit.podLabels" (list . $app) }}
  annotations:
    {{- range $key, $value := .Values.podAnnotations }}
    {{ $key }}: {{ quote $value }}
    {{- end }}
    {{- with .Values.tokenKeys }}
    meshkit/jwt.pub: {{ quote . }}
    {{- end }}
    # Unlike a ConfigMap, this reaches only replaced pods. A mistake in it therefore stops at most one node.
    meshkit/node.toml: |
      {{- include "meshkit.nodeToml" . | trim | nindent 6 | replace "\n      \n" "\n\n" }}
spec:
  serviceAccountName: {{ $name }}-node
  {{- include "meshkit.podSettings" . | nindent 2 }}
  {{- $affinity := deepCopy (.Values.affinity | default dict) }}
  {{- if and (not .isReadOnly) (eq (include "meshkit.oneVoterPerMachine" .) "true") }}
    {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" $app)) }}
    {{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
    {{- $rules := append (dig "podAntiAffinity" $key list $affinity) $rule }}
    {{- $affinity = mergeOverwrite $affinity (dict "podAntiAffinity" (dict $key $rules)) }}
  {{- end }}
  {{- with $affinity }}
  affinity: {{ toJson . }}
  {{- end }}
  topologySpreadConstraints:
    {{- range .Values.topologySpreadConstraints }}
    - {{ merge (deepCopy .) (dict "labelSelector" (dict "matchLabels" (dict "app" $app))) | toJson }}
    {{- else }}
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: DoNotSchedule
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels: {app: {{ $app }}}
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {app: {{ $app }}}
    {{- end }}
  {{- if not .isReadOnly }}
  initContainers:
    - {{ include "meshkit.prepareContainer" . | indent 6 | trim }}
  {{- end }}
  containers:
    - {{ include "meshkit.nodeContainer" . | indent 6 | trim }}
  volumes:
    {{- include "meshkit.nodeVolumes" . | nindent 4 }}
{{- end }}

{{- define "meshkit.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ quote .size }}}
{{- end }}

{{- define "meshkit.nodeIdVariable" -}}
- name: MESHKIT_NODE__ID
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
{{- end }}

{{- define "meshkit.prepareContainer" -}}
name: prepare
{{ include "meshkit.containerSettings" . }}
args:
  - kubernetes
  - prepare
  - --config=/etc/meshkit/node.toml
  - --data-dir=/var/lib/meshkit/data
  - --name={{ include "meshkit.name" . }}
  {{- if .Values.restore }}
  - --restore
  {{- end }}
env:
  {{- include "meshkit.nodeIdVariable" . | nindent 2 }}
  # `meshkit-node restore` in this container writes to the staging path, and buffers a large backup on the volume.
  - {name: MESHKIT_NODE__DATA_DIR, value: /var/lib/meshkit/founding}
  - {name: TMPDIR, value: /var/lib/meshkit}
resources: {{ toJson .Values.resources }}
volumeMounts:
  - {name: config, mountPath: /etc/meshkit}
  - {name: data, mountPath: /var/lib/meshkit}
{{- end }}

{{- define "meshkit.nodeContainer" -}}
name: node
{{ include "meshkit.containerSettings" . }}
args: [--config=/etc/meshkit/node.toml]
env:
  {{- include "meshkit.nodeIdVariable" . | nindent 2 }}
  - {name: MESHKIT_TLS__CERT_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).crt}
  - {name: MESHKIT_TLS__KEY_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).key}
  - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
  {{- if .isReadOnly }}
  {{- $own := include "meshkit.node" (list . (include "meshkit.readOnlyName" .) "$(MESHKIT_NODE__ID)") | fromJson }}
  - {name: MESHKIT_NODE__READ_ONLY, value: "true"}
  - {name: MESHKIT_API__ADVERTISE, value: "{{ $own.apiHost }}:7401"}
  - {name: MESHKIT_RAFT__ADVERTISE, value: "{{ $own.host }}:7501"}
  {{- end }}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
ports:
  - {name: api, containerPort: 7401}
  - {name: quic, containerPort: 7401, protocol: UDP}
  - {name: raft, containerPort: 7501}
# Allows ten minutes to read and check a large state.
startupProbe:
  httpGet: {scheme: HTTPS, port: api, path: /livez}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
# Does not depend on a quorum, and passes at every connection limit.
livenessProbe:
  httpGet: {scheme: HTTPS, port: api, path: /livez}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {scheme: HTTPS, port: api, path: /readyz}
  periodSeconds: 2
  timeoutSeconds: 2
resources: {{ and .isReadOnly .Values.readOnly.resources | default .Values.resources | toJson }}
volumeMounts:
  - {name: config, mountPath: /etc/meshkit}
  - {name: credentials, mountPath: /run/meshkit}
  - {name: data, mountPath: /var/lib/meshkit}
  {{- range $i, $secret := .Values.secrets }}
  - {name: secret-{{ $i }}, mountPath: /etc/meshkit-secrets/{{ $secret }}}
  {{- end }}
{{- end }}

{{- define "meshkit.nodeVolumes" -}}
- name: config
  downwardAPI:
    items:
      {{- range compact (list "node.toml" (ternary "" "jwt.pub" (empty .Values.tokenKeys))) }}
      - path: {{ . }}
        fieldRef:
          fieldPath: metadata.annotations['meshkit/{{ . }}']
      {{- end }}
- name: credentials
  projected:
    defaultMode: 0440
    sources:
      - configMap: {name: {{ include "meshkit.name" . }}-client}
      {{- range include (ternary "meshkit.nodes" "meshkit.readOnlyNodes" (empty .isReadOnly)) . | fromJsonArray }}
      - secret:
          name: {{ .secret }}
          items:
            - {key: tls.crt, path: node-{{ .id }}.crt}
            - {key: tls.key, path: node-{{ .id }}.key}
      {{- end }}
{{- range $i, $secret := .Values.secrets }}
- name: secret-{{ $i }}
  secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
{{- end }}
{{- end }}
