# README.md explains these values. `helm upgrade` cannot change those marked "fixed".

# The prefix of all objects' names (fixed). Empty: the release's name.
name: ""
# The mesh's id, which is also the audience of its tokens, and this cluster's id (both fixed).
mesh: prod
cluster: main
# The cluster's region, named as peers name theirs.
region: ""
# The number of voters: 3 or 5 (fixed).
size: 3
# The DNS domain of the Kubernetes cluster (fixed).
domain: cluster.local
# true: listen on IPv6 too. A cluster whose Services have IPv6 addresses needs it.
ipv6: false
# true: a voter stays pending rather than share a machine with another. null: true, but an installation keeps its rule.
oneVoterPerMachine: null

# Nodes that serve routers and never vote. They share the voters' other values.
readOnly:
  # 0 to 20. Any number, even 0, makes the controller an administrator of the mesh, so that it can add and remove them.
  count: null
  # The id of the first one. An id is never used again, so raise this to grow after `count` was lowered.
  firstId: 101
  # Empty: those of the voters.
  resources: {}

image:
  repository: meshkit
  # Empty: the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: ""
  pullSecrets: []

# Each node's volume (fixed). An empty className selects the default class.
storage:
  size: 10Gi
  className: ""

# The age at which the mesh deletes the history and audit records that the backups have archived.
# It applies only when the mesh is founded. Later, use `mesh config set retention.history_archived=…`.
history: 90d

# Services whose pods join with their ServiceAccount. Their namespaces take the keys of `mesh apply`.
#   - name: orders
#     serviceAccounts: [shop/orders]
#     namespaces:
#       - {name: orders, shards: 64}    # without `shards`, it is elastic
services: []

# Scopes for other ServiceAccounts, such as that of `mesh proxy` or of a deployment pipeline.
#   - {serviceAccount: shop/gateway, scopes: ["mesh.operate:service/orders"]}
grants: []

# Further token issuers, with the keys of `[[auth.provider]]` in node.toml.
#   - issuer: https://id.example.com
#     client_id: mesh
#     grant: [{claim: groups, value: sre, scopes: [mesh.operate]}]
providers: []

# Secrets that the nodes get as /etc/meshkit-secrets/NAME/KEY, such as a provider's client secret.
secrets: []

# Public keys (PEM) that verify the tokens of `meshkit-node certs token`.
tokenKeys: ""

certificates:
  # The life of a certificate. It is renewed after two thirds of that.
  days: 365
  # Further host names in the nodes' certificates, such as that of a load balancer.
  hosts: []
  # Further CA certificates (PEM) that nodes and clients trust. With issuerRef, they replace the issuer's ca.crt.
  trust: ""
  authority:
    # A Secret with ca.crt and ca.key, which the chart only reads. Empty: the chart creates and replaces a CA.
    secret: ""
    days: 3650
    # The time between the three steps of a CA's replacement.
    overlap: 30d
  # If set, cert-manager issues the certificates: {name: my-ca, kind: ClusterIssuer}.
  issuerRef: {}

backup:
  enabled: true
  # The defaults keep seven days.
  every: 6h
  keep: 28
  # true: encrypt the backups and the audit archive. null: true, but an installation with plain backups keeps them plain.
  encrypt: null
  # Your own public keys of age. Empty: the controller creates a key in the Secret NAME-backup-key.
  recipients: []
  storage:
    size: 20Gi
    className: ""
  # Empty: small requests, and the limits of the nodes.
  resources: {}
  podAnnotations: {}

controller:
  # Empty: small requests, and the limits of the nodes.
  resources: {}
  podAnnotations: {}

# The Service of the ready nodes, for the console and REST clients.
service:
  type: ""
  annotations: {}

# true: never found an empty mesh, and wait for a backup.
restore: false

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  rules: false
  # ConfigMaps for Grafana's sidecar.
  dashboards: false
  # Labels for all three, such as the one by which your Prometheus selects them.
  labels: {}

# For a mesh with several regions. `{n}` stands for the node's number.
regions:
  # The host name at which all regions and clients reach a node's API (fixed). Empty: its name in this cluster.
  apiHost: ""
  # If set, each node gets a Service of this type for that name, such as LoadBalancer.
  serviceType: ""
  serviceAnnotations: {}
  # API addresses of another region. If set, this cluster is seeded from there.
  follow: []
  # In the founding region: the ids of the other clusters, in the order in which they take over.
  passives: []
  # The witness, as HOST:PORT. The controller enrols it together with `passives`, under lease fencing.
  witness: ""
  # true: this release runs only that witness, and no nodes (fixed).
  witnessOnly: false

# Further keys of node.toml, by section: {log: {level: debug}}.
config: {}

# A rollout waits this long after a node is ready, so that cached DNS answers for its old pod expire.
minReadySeconds: 30

# For the nodes' pods.
resources:
  requests: {cpu: 500m, memory: 512Mi}
podAnnotations: {}
affinity: {}
# Empty: spread over machines, and over zones if possible. The chart adds the labelSelector.
topologySpreadConstraints: []
# Further variables, such as [{name: HTTPS_PROXY, value: "http://proxy:3128"}] for the way to a provider.
env: []

# For all pods.
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Each replaces a default that meets the restricted Pod Security Standard. On OpenShift, that default names no user.
podSecurityContext: {}
containerSecurityContext: {}

# For the chart's objects in this namespace, and its pods.
labels: {}
