# Values for the witness of us-east and eu-west, at a third site.
certificates:
  authority: {secret: mesh-ca}
regions:
  witnessOnly: true
  witness: witness.example.com:7400
  serviceType: LoadBalancer
  # Add your cloud's annotation for a private load balancer.
  serviceAnnotations:
    external-dns.alpha.kubernetes.io/hostname: witness.example.com
resources:
  requests: {cpu: 50m, memory: 64Mi}
storage: {size: 1Gi}
