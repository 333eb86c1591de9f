{{- $name := include "meshkit.name" . -}}
# Renews the certificates, replaces outdated nodes, applies the services' namespaces, and adds and removes read-only nodes.
# It is ready when nothing is left to do, so `helm upgrade --wait` waits for the whole rollout.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "meshkit.metadata" (list . "-controller") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: {app: {{ $name }}-controller}
  template:
    metadata:
      labels: {{ include "meshkit.podLabels" (list . (print $name "-controller")) }}
      annotations:
        {{- range $key, $value := (.Values.controller).podAnnotations }}
        {{ $key }}: {{ quote $value }}
        {{- end }}
        meshkit/controller.json: |
          {{- include "meshkit.controllerJson" . | nindent 10 }}
    spec:
      serviceAccountName: {{ $name }}-controller
      {{- include "meshkit.podSettings" . | nindent 6 }}
      containers:
        - name: controller
          {{- include "meshkit.loopSettings" (list . (.Values.controller).resources) | nindent 10 }}
          args: [kubernetes, control, --settings=/etc/meshkit/controller.json, --state-dir=/run/meshkit-state]
          env:
            - {name: MESH_CONTEXT, value: /run/meshkit-state/context.toml}
            - {name: MESH_TOKEN_FILE, value: /run/meshkit-token/token}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: state, mountPath: /run/meshkit-state}
            - {name: token, mountPath: /run/meshkit-token}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: controller.json
                fieldRef:
                  fieldPath: metadata.annotations['meshkit/controller.json']
        {{- include "meshkit.loopVolumes" . | nindent 8 }}
