# A service without an SDK, under `mesh agent`: samples/visits, in the unchanged image of Node.js.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: visits
---
# Any pod takes any request, and forwards it to the owner of its key.
apiVersion: v1
kind: Service
metadata:
  name: visits
spec:
  selector: {app: visits}
  ports:
    - {name: http, port: 8080}
---
# A machine's drain takes one pod at a time, so its shards always have somewhere to go.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: visits
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: visits}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: visits
spec:
  replicas: 3
  # A pod hands its shards over on SIGTERM, so its replacement starts first.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: visits}
  template:
    metadata:
      labels: {app: visits}
    spec:
      serviceAccountName: visits
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app: visits}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      # The agent must be the service's parent, so it runs in the service's container. The static `mesh` fits any image.
      initContainers:
        - name: copy-mesh
          image: meshkit:0.6.0
          command: [cp, /usr/lib/meshkit/static/mesh, /meshkit/mesh]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent, mountPath: /meshkit}
        # The sentinel reports at once if the service's whole container is killed. So it needs a container of its own.
        - name: sentinel
          restartPolicy: Always
          image: meshkit:0.6.0
          command: [mesh, sentinel, /run/meshkit-proofs]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: mesh, mountPath: /run/meshkit}
            - {name: proofs, mountPath: /run/meshkit-proofs}
      containers:
        - name: visits
          image: node:26-slim
          command:
            - /meshkit/mesh
            - agent
            - --service=visits
            - --listen=0.0.0.0:8080
            - --admin=0.0.0.0:8090
            - --upstream=127.0.0.1:8081
            - --key=path:2
            # One process serves all pages, because they are many and small. It restarts before a page leaves it.
            # For tenants, rooms or documents, use --per-key instead, without --upstream, and with {port} in `args`.
            - --cache=restart
            - --state-dir=/run/meshkit-proofs
            - --
          args: [node, /app/server.js, "8081"]
          env:
            - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
            - {name: MESH_TOKEN_FILE, value: /run/meshkit/token}
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 8090}
          readinessProbe:
            httpGet: {port: admin, path: /readyz}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent, mountPath: /meshkit}
            - {name: mesh, mountPath: /run/meshkit}
            - {name: proofs, mountPath: /run/meshkit-proofs}
            - {name: app, mountPath: /app}
      volumes:
        - name: agent
          emptyDir: {}
        - name: proofs
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # The CA certificate, the nodes' addresses and a token for the mesh. Kubernetes keeps all three current.
        - name: mesh
          projected:
            sources:
              - configMap: {name: meshkit-client}
              - serviceAccountToken: {audience: prod, path: token}
        - name: app
          configMap: {name: visits}
