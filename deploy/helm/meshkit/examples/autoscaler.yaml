# Scales the Deployment `sites` by its awake keys. Its pods run `mesh agent --service=sites --per-key --max-keys=100`.
# visits.yaml shows the rest of such a Deployment. Leave its `replicas` out, because the autoscaler sets them.
#
# It needs KEDA (https://keda.sh), and a Prometheus that scrapes MeshKit's nodes.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: sites
spec:
  scaleTargetRef: {name: sites}
  # Only an agent can wake a key, so some must always run.
  minReplicaCount: 2
  maxReplicaCount: 20
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # A pod that leaves stops its keys, and each of them then has to start again.
        scaleDown:
          stabilizationWindowSeconds: 600
          policies:
            - {type: Pods, value: 1, periodSeconds: 120}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring:9090
        query: max(meshkit_service_awake_keys{service="sites"})
        # The keys for each pod. If one of two pods fails, the other still has room for all.
        threshold: "50"
        # The gauge is missing while the mesh has no leader. That must not count as 0.
        ignoreNullValues: "false"
