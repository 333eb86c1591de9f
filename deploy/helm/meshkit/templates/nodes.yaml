{{- if not .Values.regions.witnessOnly }}
{{- $name := include "meshkit.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "meshkit.metadata" (list . "") | nindent 2 }}
  annotations:
    meshkit/checksum: {{ include "meshkit.statefulSetSpec" . | sha256sum | quote }}
    meshkit/chart: {{ quote .Chart.Name }}
    meshkit/one-voter-per-machine: {{ include "meshkit.oneVoterPerMachine" . | quote }}
    meshkit/encrypt-backups: {{ include "meshkit.encryptBackups" . | quote }}
spec:
  {{- include "meshkit.statefulSetSpec" . | nindent 2 | replace "\n  \n" "\n\n" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "meshkit.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  # Without a quorum no pod is ready, and an upgrade must still be able to repair them.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: {{ $name }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "meshkit.metadata" (list . "" (dict "app.kubernetes.io/component" "nodes")) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: api, port: 7401}
    - {name: quic, port: 7401, protocol: UDP}
    - {name: raft, port: 7501}
---
# The ready nodes, for the console and for REST clients.
apiVersion: v1
kind: Service
metadata:
  {{- include "meshkit.metadata" (list . "-api") | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  selector: {app: {{ $name }}}
  ports:
    - {name: api, port: 7401, appProtocol: https}
{{- if .Values.regions.serviceType }}
{{- range $node := include "meshkit.allNodes" . | fromJsonArray }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "meshkit.metadata" (list $ (printf "-api-%v" .id)) | nindent 2 }}
  annotations: {{ toJson $.Values.regions.serviceAnnotations | replace "{n}" (toString .id) }}
spec:
  type: {{ $.Values.regions.serviceType }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ .pod }}
  ports:
    - {name: api, port: 7401}
{{- end }}
{{- end }}
{{- end }}
