# Generated from deploy/helm/meshkit by scripts/manifests.sh. Do not edit.
apiVersion: v1
kind: Namespace
metadata:
  name: meshkit
---
# Source: meshkit/templates/nodes.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meshkit
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
spec:
  maxUnavailable: 1
  # Without a quorum no pod is ready, and an upgrade must still be able to repair them.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: meshkit}
---
# Source: meshkit/templates/access.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshkit-admin
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
---
# Source: meshkit/templates/access.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshkit-backup
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
---
# Source: meshkit/templates/access.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshkit-controller
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
---
# Source: meshkit/templates/access.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: meshkit-node
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
---
# Source: meshkit/templates/fixed.yaml
# Argo CD applies this first, and stops if a fixed value has changed. Its name must not depend on the values.
apiVersion: v1
kind: ConfigMap
metadata:
  name: meshkit-fixed-values
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
immutable: true
data:
  name: "meshkit"
  values: '{"apiHost":"","cluster":"main","domain":"cluster.local","mesh":"prod","size":3}'

---
# Source: meshkit/templates/backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: meshkit-backups
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: "20Gi"}
---
# Source: meshkit/templates/access.yaml
# Every rule names its objects. That works for `create` too, because the programs create by server-side apply.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshkit-node
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [meshkit-founding]
    verbs: [get, create, patch, update]
---
# Source: meshkit/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: meshkit-controller
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [meshkit-founding, meshkit-client]
    verbs: [get, create, patch, update]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [meshkit-node-1, meshkit-node-2, meshkit-node-3]
    verbs: [get, create, patch, update]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: ["meshkit-ca"]
    verbs: [get, create, patch, update]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [meshkit-backup-key]
    verbs: [get, create, patch, update]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [meshkit]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [meshkit-1, meshkit-2, meshkit-3]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: [meshkit-1, meshkit-2, meshkit-3]
    verbs: [create]
---
# Source: meshkit/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshkit-controller
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshkit-controller}
subjects:
  - {kind: ServiceAccount, name: meshkit-controller, namespace: "meshkit"}
---
# Source: meshkit/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: meshkit-node
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: meshkit-node}
subjects:
  - {kind: ServiceAccount, name: meshkit-node, namespace: "meshkit"}

---
# Source: meshkit/templates/nodes.yaml
apiVersion: v1
kind: Service
metadata:
  name: meshkit
  namespace: "meshkit"
  labels:
    app.kubernetes.io/component: nodes
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
spec:
  clusterIP: None
  # Nodes must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {app: meshkit}
  ports:
    - {name: api, port: 7401}
    - {name: quic, port: 7401, protocol: UDP}
    - {name: raft, port: 7501}
---
# Source: meshkit/templates/nodes.yaml
# The ready nodes, for the console and for REST clients.
apiVersion: v1
kind: Service
metadata:
  name: meshkit-api
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
spec:
  selector: {app: meshkit}
  ports:
    - {name: api, port: 7401, appProtocol: https}

---
# Source: meshkit/templates/backup.yaml
# Unlike the pod of a CronJob, this one is always there to hand out a backup. It is unready after a failed backup.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshkit-backup
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
spec:
  replicas: 1
  strategy: {type: Recreate}
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: {app: meshkit-backup}
  template:
    metadata:
      labels: {"app":"meshkit-backup"}
    spec:
      serviceAccountName: meshkit-backup
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: backup
          image: "meshkit:0.6.0"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          readinessProbe:
            exec:
              command: [test, -e, /run/meshkit-state/ready]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {"requests":{"cpu":"10m","memory":"64Mi"}}
          args:
            - kubernetes
            - backup
            - --folder=/backups
            - --cluster=main
            - --every=6h
            - --keep=28
            - --recipient-file=/run/meshkit-backup-key/backup.pub
            - --state-dir=/run/meshkit-state
            - --metrics=0.0.0.0:9401
          ports:
            - {name: metrics, containerPort: 9401}
          env:
            - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
            - {name: MESH_TOKEN_FILE, value: /run/meshkit-token/token}
            - {name: TMPDIR, value: /scratch}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: scratch, mountPath: /scratch}
            - {name: key, mountPath: /run/meshkit-backup-key}
            - {name: client, mountPath: /run/meshkit}
            - {name: state, mountPath: /run/meshkit-state}
            - {name: token, mountPath: /run/meshkit-token}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: meshkit-backups}
        # A file waits here for its encryption.
        - name: scratch
          emptyDir: {}
        - name: key
          secret:
            secretName: meshkit-backup-key
            items: [{key: backup.pub, path: backup.pub}]
        - name: client
          configMap: {name: meshkit-client}
        - name: state
          emptyDir: {medium: Memory, sizeLimit: 4Mi}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: "prod", path: token}

---
# Source: meshkit/templates/controller.yaml
# Renews the certificates, replaces outdated nodes, applies the services' namespaces, and adds and removes read-only nodes.
# It is ready when nothing is left to do, so `helm upgrade --wait` waits for the whole rollout.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meshkit-controller
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
spec:
  replicas: 1
  strategy: {type: Recreate}
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: {app: meshkit-controller}
  template:
    metadata:
      labels: {"app":"meshkit-controller"}
      annotations:
        meshkit/controller.json: |
          {
            "authority": {
              "days": 3650,
              "isManaged": true,
              "overlap": "30d",
              "secret": "meshkit-ca"
            },
            "backupKeySecret": "meshkit-backup-key",
            "certificates": [
              {
                "days": 365,
                "hosts": [
                  "meshkit-1.meshkit.meshkit.svc.cluster.local",
                  "meshkit-api.meshkit.svc.cluster.local",
                  "localhost"
                ],
                "identity": "spiffe://prod/cluster/main/node/1",
                "secret": "meshkit-node-1"
              },
              {
                "days": 365,
                "hosts": [
                  "meshkit-2.meshkit.meshkit.svc.cluster.local",
                  "meshkit-api.meshkit.svc.cluster.local",
                  "localhost"
                ],
                "identity": "spiffe://prod/cluster/main/node/2",
                "secret": "meshkit-node-2"
              },
              {
                "days": 365,
                "hosts": [
                  "meshkit-3.meshkit.meshkit.svc.cluster.local",
                  "meshkit-api.meshkit.svc.cluster.local",
                  "localhost"
                ],
                "identity": "spiffe://prod/cluster/main/node/3",
                "secret": "meshkit-node-3"
              }
            ],
            "checksum": "58eeb00be9f05fd15f8862c54c4f0385c132628c8bae587118ca6b5d54f98e45",
            "clientNamespaces": [
              "meshkit"
            ],
            "cluster": "main",
            "endpoints": [
              "https://meshkit-1.meshkit.meshkit.svc.cluster.local:7401",
              "https://meshkit-2.meshkit.meshkit.svc.cluster.local:7401",
              "https://meshkit-3.meshkit.meshkit.svc.cluster.local:7401"
            ],
            "mesh": "prod",
            "minReadySeconds": 30,
            "name": "meshkit",
            "namespaces": {},
            "trust": ""
          }
    spec:
      serviceAccountName: meshkit-controller
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: controller
          image: "meshkit:0.6.0"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          readinessProbe:
            exec:
              command: [test, -e, /run/meshkit-state/ready]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 1
          resources: {"requests":{"cpu":"10m","memory":"64Mi"}}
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
        - name: state
          emptyDir: {medium: Memory, sizeLimit: 4Mi}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: "prod", path: token}

---
# Source: meshkit/templates/nodes.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshkit
  namespace: "meshkit"
  labels:
    app.kubernetes.io/instance: meshkit
    app.kubernetes.io/name: meshkit
  annotations:
    meshkit/checksum: "58eeb00be9f05fd15f8862c54c4f0385c132628c8bae587118ca6b5d54f98e45"
    meshkit/chart: "meshkit"
    meshkit/one-voter-per-machine: "true"
    meshkit/encrypt-backups: "true"
spec:
  serviceName: meshkit
  replicas: 3
  # The pod with the ordinal N is node N.
  ordinals: {start: 1}
  # Readiness needs a quorum, so the pods must start together.
  podManagementPolicy: Parallel
  # A RollingUpdate would stop a ready pod while another is down. The controller replaces the pods instead.
  updateStrategy: {type: OnDelete}
  minReadySeconds: 30
  selector:
    matchLabels: {app: meshkit}
  template:
    metadata:
      labels: {"app":"meshkit"}
      annotations:
        # Unlike a ConfigMap, this reaches only replaced pods. A mistake in it therefore stops at most one node.
        meshkit/node.toml: |
          [api]
          listen = "0.0.0.0:7401"

          [auth]
          provider = [
            { grant = [
              { scopes = ["mesh.admin"], subject = "system:serviceaccount:meshkit:meshkit-admin" },
              { scopes = ["mesh.backup"], subject = "system:serviceaccount:meshkit:meshkit-backup" },
            ], kubernetes = true },
          ]

          [log]
          format = "json"

          [mesh]
          cluster = "main"
          id = "prod"
          members = [
            { api = "meshkit-1.meshkit.meshkit.svc.cluster.local:7401", id = 1, raft = "meshkit-1.meshkit.meshkit.svc.cluster.local:7501" },
            { api = "meshkit-2.meshkit.meshkit.svc.cluster.local:7401", id = 2, raft = "meshkit-2.meshkit.meshkit.svc.cluster.local:7501" },
            { api = "meshkit-3.meshkit.meshkit.svc.cluster.local:7401", id = 3, raft = "meshkit-3.meshkit.meshkit.svc.cluster.local:7501" },
          ]
          region = ""

          [node]
          data_dir = "/var/lib/meshkit/data"

          [raft]
          listen = "0.0.0.0:7501"

          [retention]
          initial_history_ms = "90d"

          [tls]
          ca_file = "/run/meshkit/ca.crt"
    spec:
      serviceAccountName: meshkit-node
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity: {"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app":"meshkit"}},"topologyKey":"kubernetes.io/hostname"}]}}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: meshkit}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: meshkit}
      initContainers:
        - name: prepare
          image: "meshkit:0.6.0"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - kubernetes
            - prepare
            - --config=/etc/meshkit/node.toml
            - --data-dir=/var/lib/meshkit/data
            - --name=meshkit
          env:
            - name: MESHKIT_NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # `meshkit-node restore` in this container writes to the staging path, and buffers a large backup on the volume.
            - {name: MESHKIT_NODE__DATA_DIR, value: /var/lib/meshkit/founding}
            - {name: TMPDIR, value: /var/lib/meshkit}
          resources: {"requests":{"cpu":"500m","memory":"512Mi"}}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: data, mountPath: /var/lib/meshkit}
      containers:
        - name: node
          image: "meshkit:0.6.0"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args: [--config=/etc/meshkit/node.toml]
          env:
            - name: MESHKIT_NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - {name: MESHKIT_TLS__CERT_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).crt}
            - {name: MESHKIT_TLS__KEY_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).key}
            - {name: MESH_CONTEXT, value: /run/meshkit/context.toml}
          ports:
            - {name: api, containerPort: 7401}
            - {name: quic, containerPort: 7401, protocol: UDP}
            - {name: raft, containerPort: 7501}
          # Allows ten minutes to read and check a large state.
          startupProbe:
            httpGet: {scheme: HTTPS, port: api, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Does not depend on a quorum, and passes at every connection limit.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: api, path: /livez}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: api, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {"requests":{"cpu":"500m","memory":"512Mi"}}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: credentials, mountPath: /run/meshkit}
            - {name: data, mountPath: /var/lib/meshkit}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: node.toml
                fieldRef:
                  fieldPath: metadata.annotations['meshkit/node.toml']
        - name: credentials
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: meshkit-client}
              - secret:
                  name: meshkit-node-1
                  items:
                    - {key: tls.crt, path: node-1.crt}
                    - {key: tls.key, path: node-1.key}
              - secret:
                  name: meshkit-node-2
                  items:
                    - {key: tls.crt, path: node-2.crt}
                    - {key: tls.key, path: node-2.key}
              - secret:
                  name: meshkit-node-3
                  items:
                    - {key: tls.crt, path: node-3.crt}
                    - {key: tls.key, path: node-3.key}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Kubernetes refuses any change of this template. That protects the values which the volumes' data depends on.
        annotations:
          meshkit/fixed: '{"apiHost":"","cluster":"main","domain":"cluster.local","mesh":"prod","size":3}'
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: "10Gi"}
