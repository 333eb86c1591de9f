{{- if .Values.regions.witnessOnly }}
{{- $name := printf "%s-witness" (include "meshkit.name" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "meshkit.metadata" (list . "-witness") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  # Two witnesses behind one address could vote twice.
  replicas: 1
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {{ include "meshkit.podLabels" (list . $name) }}
      annotations:
        {{- range $key, $value := .Values.podAnnotations }}
        {{ $key }}: {{ quote $value }}
        {{- end }}
        meshkit/witness.toml: |
          {{- include "meshkit.witnessToml" . | trim | nindent 10 }}
    spec:
      automountServiceAccountToken: false
      {{- include "meshkit.podSettings" . | nindent 6 }}
      affinity: {{ toJson .Values.affinity }}
      containers:
        - name: witness
          {{- include "meshkit.containerSettings" . | nindent 10 }}
          args: [witness, --config=/etc/meshkit/witness.toml]
          ports:
            - {name: api, containerPort: 7400}
          readinessProbe:
            httpGet: {scheme: HTTPS, port: api, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: credentials, mountPath: /run/meshkit}
            - {name: data, mountPath: /var/lib/meshkit}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: witness.toml
                fieldRef:
                  fieldPath: metadata.annotations['meshkit/witness.toml']
        - name: credentials
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ include "meshkit.name" . }}-client}
              - secret:
                  name: {{ $name }}
                  items:
                    - {key: tls.crt, path: witness.crt}
                    - {key: tls.key, path: witness.key}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "meshkit.claimSpec" .Values.storage | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "meshkit.metadata" (list . "-witness") | nindent 2 }}
  annotations: {{ toJson .Values.regions.serviceAnnotations }}
spec:
  type: {{ .Values.regions.serviceType | default "ClusterIP" }}
  selector: {app: {{ $name }}}
  ports:
    - {name: api, port: {{ splitList ":" .Values.regions.witness | last }}, targetPort: 7400}
{{- end }}
