# Three nodes. None of them runs "init": a node with an empty volume waits until the others rebuild it.
apiVersion: v1
kind: Service
metadata:
  name: meshkit
  namespace: meshkit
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meshkit
  namespace: meshkit
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: meshkit}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meshkit
  namespace: meshkit
spec:
  serviceName: meshkit
  replicas: 3
  # Pod meshkit-N is node N.
  ordinals: {start: 1}
  # Readiness needs a quorum, so the pods must start together.
  podManagementPolicy: Parallel
  # A RollingUpdate ignores the disruption budget, and stops a ready pod while another is down. Use roll.sh instead.
  # The null removes the default that an earlier RollingUpdate has left.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # Lets cached DNS answers for a replaced pod expire before roll.sh stops the next pod.
  minReadySeconds: 30
  selector:
    matchLabels: {app: meshkit}
  template:
    metadata:
      labels: {app: meshkit}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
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
      containers:
        - name: node
          image: meshkit:0.3.0
          args: [--config, /etc/meshkit/node.toml]
          env:
            - name: MESHKIT_NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - {name: MESHKIT_TLS__CERT_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).crt}
            - {name: MESHKIT_TLS__KEY_FILE, value: /run/meshkit/node-$(MESHKIT_NODE__ID).key}
            - {name: MESH_CONTEXT, value: /etc/meshkit/context.toml}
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
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/meshkit}
            - {name: credentials, mountPath: /run/meshkit}
            - {name: data, mountPath: /var/lib/meshkit}
      volumes:
        - name: config
          configMap: {name: meshkit}
        - name: credentials
          secret: {secretName: meshkit, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
