{{- $name := include "meshkit.name" . }}
{{- $write := "[get, create, patch, update]" }}
{{- range list "admin" "backup" "controller" "node" }}
{{- if or (ne . "backup") $.Values.backup.enabled }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "meshkit.metadata" (list $ (print "-" .)) | nindent 2 }}
{{- end }}
{{- end }}
---
# Every rule names its objects. That works for `create` too, because the programs create by server-side apply.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "meshkit.metadata" (list . "-node") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-founding]
    verbs: {{ $write }}
---
{{- $pods := list }}
{{- range include "meshkit.nodes" . | fromJsonArray }}{{ $pods = append $pods .pod }}{{ end }}
{{- $secrets := list }}
{{- range include "meshkit.certificates" . | fromJsonArray }}{{ $secrets = append $secrets .secret }}{{ end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "meshkit.metadata" (list . "-controller") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-founding, {{ $name }}-client]
    verbs: {{ $write }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ join ", " $secrets }}]
    verbs: {{ ternary $write "[get]" (empty .Values.certificates.issuerRef) }}
  {{- if not .Values.certificates.issuerRef }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "meshkit.authoritySecret" . | quote }}]
    verbs: {{ ternary $write "[get]" (empty .Values.certificates.authority.secret) }}
  {{- end }}
  {{- with include "meshkit.backupKeySecret" . }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ . }}]
    verbs: {{ $write }}
  {{- end }}
  {{- if $pods }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [{{ join ", " $pods }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: [{{ join ", " $pods }}]
    verbs: [create]
  {{- end }}
{{- range list "controller" "node" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "meshkit.metadata" (list $ (print "-" .)) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-{{ . }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-{{ . }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- range without (include "meshkit.clientNamespaces" . | fromJsonArray) .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: {{ $name }}-client, namespace: {{ quote . }}}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-client]
    verbs: {{ $write }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: {{ $name }}-client, namespace: {{ quote . }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-client}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
