# A service on the Python SDK: samples/cache. Routers connect to the pods' addresses, so it needs no Service.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
---
# A machine's drain takes one pod at a time, so its shards always have somewhere to go.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: orders}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  # A pod hands its shards over on SIGTERM, so its replacement starts first.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
    spec:
      terminationGracePeriodSeconds: 60
      serviceAccountName: orders
      automountServiceAccountToken: false
      enableServiceLinks: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: orders}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      # The sentinel reports a crash of the cache at once. It needs its own container, which survives that crash.
      initContainers:
        - name: sentinel
          restartPolicy: Always
          image: meshkit-cache:0.6.0
          command: [python3, -m, meshkit.sentinel, /run/meshkit-proofs]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: mesh, mountPath: /run/meshkit}
            - {name: proofs, mountPath: /run/meshkit-proofs}
      containers:
        - name: cache
          image: meshkit-cache:0.6.0
          args: ["8080", --host, $(POD_IP)]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: MESH_PEER_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
            - {name: MESH_TOKEN_FILE, value: /run/meshkit/token}
            - {name: MESH_RUN_DIR, value: /run/meshkit-proofs}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {port: http, path: /status}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: mesh, mountPath: /run/meshkit}
            - {name: proofs, mountPath: /run/meshkit-proofs}
      volumes:
        - name: proofs
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: mesh
          projected:
            sources:
              - configMap: {name: meshkit-client}
              - serviceAccountToken: {audience: prod, path: token}
