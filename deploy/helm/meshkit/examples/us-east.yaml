# Values for the region that founds a mesh of two regions.
cluster: us-east
region: us-east
certificates:
  authority: {secret: mesh-ca}
regions:
  apiHost: node-{n}.us-east.example.com
  serviceType: LoadBalancer
  # Add your cloud's annotation for a private load balancer.
  serviceAnnotations:
    external-dns.alpha.kubernetes.io/hostname: node-{n}.us-east.example.com
  passives: [eu-west]
  witness: witness.example.com:7400
