{{/* Parts that the pods share. */}}

{{/* Takes (list $ APP). It leaves out the recommended labels, by which a parent chart may select its own pods. */}}
{{- define "meshkit.podLabels" -}}
{{- $all := dict "app" (last .) }}
{{- range list (first .).Values.podLabels (first .).Values.labels }}
  {{- range $key, $value := . }}{{ $all = merge $all (dict $key (toString $value)) }}{{ end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- define "meshkit.podSettings" -}}
enableServiceLinks: false
securityContext:
  {{- with .Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  runAsNonRoot: true
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "priorityClassName" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "meshkit.containerSettings" -}}
image: {{ include "meshkit.image" . | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  {{- with .Values.containerSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  {{- end }}
{{- end }}

{{/* The container of the controller or of the backups, without arguments, environment and mounts. Takes (list $ RESOURCES). */}}
{{- define "meshkit.loopSettings" -}}
{{ include "meshkit.containerSettings" (first .) }}
readinessProbe:
  exec:
    command: [test, -e, /run/meshkit-state/ready]
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 1
{{- /* A quota that demands limits of the nodes demands them here too. */}}
{{- $usual := merge (dict "requests" (dict "cpu" "10m" "memory" "64Mi")) (pick ((first .).Values.resources | default dict) "limits") }}
resources: {{ last . | default $usual | toJson }}
{{- end }}

{{- define "meshkit.loopVolumes" -}}
- name: state
  emptyDir: {medium: Memory, sizeLimit: 4Mi}
- name: token
  projected:
    sources:
      - serviceAccountToken: {audience: {{ quote .Values.mesh }}, path: token}
{{- end }}
