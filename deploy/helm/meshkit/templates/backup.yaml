{{- if and .Values.backup.enabled (not .Values.regions.witnessOnly) }}
{{- $keySecret := include "meshkit.backupKeySecret" . }}
{{- $name := include "meshkit.name" . -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "meshkit.metadata" (list . "-backups") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  {{- include "meshkit.claimSpec" .Values.backup.storage | nindent 2 }}
---
# Unlike the pod of a CronJob, this one is always there to hand out a backup. It is unready after a failed backup.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "meshkit.metadata" (list . "-backup") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: {app: {{ $name }}-backup}
  template:
    metadata:
      labels: {{ include "meshkit.podLabels" (list . (print $name "-backup")) }}
      {{- with .Values.backup.podAnnotations }}
      annotations:
        {{- range $key, $value := . }}
        {{ $key }}: {{ quote $value }}
        {{- end }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}-backup
      automountServiceAccountToken: false
      {{- include "meshkit.podSettings" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "meshkit.loopSettings" (list . .Values.backup.resources) | nindent 10 }}
          args:
            - kubernetes
            - backup
            - --folder=/backups
            - --cluster={{ .Values.cluster }}
            - --every={{ .Values.backup.every }}
            - --keep={{ int .Values.backup.keep }}
            {{- range .Values.backup.recipients }}
            - {{ print "--recipient=" . | quote }}
            {{- end }}
            {{- if $keySecret }}
            - --recipient-file=/run/meshkit-backup-key/backup.pub
            {{- end }}
            - --state-dir=/run/meshkit-state
            - --metrics={{ include "meshkit.anyAddress" . }}:9401
          ports:
            - {name: metrics, containerPort: 9401}
          env:
            - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
            - {name: MESH_TOKEN_FILE, value: /run/meshkit-token/token}
            - {name: TMPDIR, value: /scratch}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: scratch, mountPath: /scratch}
            {{- if $keySecret }}
            - {name: key, mountPath: /run/meshkit-backup-key}
            {{- end }}
            - {name: client, mountPath: /run/meshkit}
            - {name: state, mountPath: /run/meshkit-state}
            - {name: token, mountPath: /run/meshkit-token}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: {{ $name }}-backups}
        # A file waits here for its encryption.
        - name: scratch
          emptyDir: {}
        {{- with $keySecret }}
        - name: key
          secret:
            secretName: {{ . }}
            items: [{key: backup.pub, path: backup.pub}]
        {{- end }}
        - name: client
          configMap: {name: {{ $name }}-client}
        {{- include "meshkit.loopVolumes" . | nindent 8 }}
{{- end }}
