{{- if .Values.readOnly.count }}
{{- $name := include "meshkit.readOnlyName" . }}
{{- $context := set (omit . "isReadOnly") "isReadOnly" true -}}
# The pods start empty, and the controller adds them to the cluster.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "meshkit.metadata" (list . "-read-only") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.readOnly.count }}
  # The pod with the ordinal N is node N.
  ordinals: {start: {{ int .Values.readOnly.firstId }}}
  podManagementPolicy: Parallel
  # No quorum depends on these pods, so Kubernetes replaces them itself.
  # Without a partition it may create a new pod from the previous template, which lacks that node's certificate.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  # The voters can rebuild every volume.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    {{- include "meshkit.nodePod" $context | nindent 4 | replace "\n    \n" "\n\n" }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "meshkit.claimSpec" .Values.storage | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "meshkit.metadata" (list . "-read-only") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: {{ $name }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "meshkit.metadata" (list . "-read-only" (dict "app.kubernetes.io/component" "nodes")) | nindent 2 }}
spec:
  clusterIP: None
  # The leader must reach a node before it can become ready.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: api, port: 7401}
    - {name: quic, port: 7401, protocol: UDP}
    - {name: raft, port: 7501}
{{- end }}
