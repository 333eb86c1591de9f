# Founds a new mesh on the volume of node 1. Create this once, before nodes.yaml, and never for a mesh that exists.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # The StatefulSet adopts the claim by this name. Keep its spec equal to the template in nodes.yaml.
  name: data-meshkit-1
  namespace: meshkit
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  # "kubectl apply" refuses a generated name, so applying this folder cannot run the job again.
  generateName: meshkit-init-
  namespace: meshkit
  labels: {app: meshkit-init}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {app: meshkit-init}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: init
          image: meshkit:0.3.0
          args: [init, --config, /etc/meshkit/node.toml]
          env:
            - {name: MESHKIT_NODE__ID, value: "1"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: data, mountPath: /var/lib/meshkit}
      volumes:
        - name: config
          configMap: {name: meshkit}
        - name: data
          persistentVolumeClaim: {claimName: data-meshkit-1}
