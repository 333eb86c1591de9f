apiVersion: v2
name: meshkit
description: A cluster of MeshKit, the control plane for sharded services
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.32.0-0"
