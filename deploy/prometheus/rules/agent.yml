# Alerts for `mesh agent` and `mesh proxy`. Each job scrapes one service's agents.
groups:
  - name: meshkit-agent
    rules:
      - alert: MeshKitAgentRefuses
        expr: >-
          sum by (job) (rate(meshkit_agent_requests_total{outcome="refused"}[2m]))
          > 0.01 * sum by (job) (rate(meshkit_agent_requests_total[2m]))
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Agents refuse over 1 % of the requests, because keys have no owner.
          description: Run `mesh status` to see the shards and the cause.
          runbook: docs/runbooks/agent-alerts.md#meshkitagentrefuses
      - alert: MeshKitAgentRequestsFail
        expr: >-
          sum by (job) (rate(meshkit_agent_requests_total{outcome="failed"}[2m]))
          > 0.01 * sum by (job) (rate(meshkit_agent_requests_total[2m]))
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Over 1 % of the requests break off or time out in the service.
          description: Read the logs of the agents and of the service.
          runbook: docs/runbooks/agent-alerts.md#meshkitagentrequestsfail
