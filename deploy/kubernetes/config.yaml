apiVersion: v1
kind: Namespace
metadata:
  name: meshkit
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: meshkit
  namespace: meshkit
data:
  # Each pod sets node.id, tls.cert_file and tls.key_file in its environment.
  node.toml: |
    [node]
    data_dir = "/var/lib/meshkit/data"

    [mesh]
    id = "prod"
    cluster = "main"

    [[mesh.members]]
    id = 1
    raft = "meshkit-1.meshkit.meshkit.svc.cluster.local:7501"
    api = "meshkit-1.meshkit.meshkit.svc.cluster.local:7401"

    [[mesh.members]]
    id = 2
    raft = "meshkit-2.meshkit.meshkit.svc.cluster.local:7501"
    api = "meshkit-2.meshkit.meshkit.svc.cluster.local:7401"

    [[mesh.members]]
    id = 3
    raft = "meshkit-3.meshkit.meshkit.svc.cluster.local:7501"
    api = "meshkit-3.meshkit.meshkit.svc.cluster.local:7401"

    [api]
    listen = "0.0.0.0:7401"

    [raft]
    listen = "0.0.0.0:7501"

    [tls]
    ca_file = "/run/meshkit/ca.crt"

    [auth]
    key_files = ["/run/meshkit/jwt.pub"]

    [retention]
    # Applies only when the mesh is founded. Later, use `mesh config set retention.history=…`.
    initial_history_ms = "90d"

    [log]
    format = "json"
  # The context of `mesh` and the SDKs, without a credential.
  context.toml: |
    endpoints = [
      "https://meshkit-1.meshkit.meshkit.svc.cluster.local:7401",
      "https://meshkit-2.meshkit.meshkit.svc.cluster.local:7401",
      "https://meshkit-3.meshkit.meshkit.svc.cluster.local:7401",
    ]
    ca = "/run/meshkit/ca.crt"
