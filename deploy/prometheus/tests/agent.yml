rule_files:
  - ../rules/agent.yml
evaluation_interval: 15s
tests:
  - name: refused and failed requests fire only above one percent
    interval: 15s
    input_series:
      - series: 'meshkit_agent_requests_total{job="agents", instance="a", service="orders", namespace="eu", outcome="local"}'
        values: 0+1000x60
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="no_owner"}'
        values: 0+5x24 220+100x35
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="broken"}'
        values: 0+5x24 220+100x35
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MeshKitAgentRefuses", job="agents", service="orders", namespace="eu"}', value: 1}
          - {labels: '{alertname="MeshKitAgentRequestsFail", job="agents", service="orders", namespace="eu"}', value: 1}

  - name: a busy service in the same job does not hide failures
    interval: 15s
    input_series:
      - series: 'meshkit_agent_requests_total{job="agents", instance="a", service="orders", namespace="eu", outcome="local"}'
        values: 0+1000x60
      - series: 'meshkit_agent_requests_total{job="agents", instance="b", service="carts", namespace="carts", outcome="local"}'
        values: 0+1000000x60
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="no_owner"}'
        values: 0+6x24 144x35
      - series: 'meshkit_agent_abandoned_requests_total{job="agents", instance="a", service="orders", namespace="eu", stage="connect"}'
        values: 0+6x60
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="timeout"}'
        values: 0+20x24 480x35
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MeshKitAgentRefuses", job="agents", service="orders", namespace="eu"}', value: 1}
          - {labels: '{alertname="MeshKitAgentRequestsFail", job="agents", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: aborted uploads and cut streams fire nothing
    interval: 15s
    input_series:
      - series: 'meshkit_agent_requests_total{job="agents", instance="a", service="orders", namespace="eu", outcome="local"}'
        values: 0+1000x60
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="broken"}'
        values: 0x60
      - series: 'meshkit_agent_abandoned_requests_total{job="agents", instance="a", service="orders", namespace="eu", stage="upload"}'
        values: 0+500x60
      - series: 'meshkit_agent_requests_total{job="agents", instance="a", service="orders", namespace="eu", outcome="refused"}'
        values: 0+500x60
      - series: 'meshkit_agent_requests_total{job="agents", instance="a", service="orders", namespace="eu", outcome="failed"}'
        values: 0+500x60
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: a lost lease fires only for the service whose requests fail
    interval: 15s
    input_series:
      - series: 'meshkit_agent_lease_lost_seconds{job="agents", instance="a", service="orders", namespace="eu"}'
        values: 0 5 20 35 0
      - series: 'meshkit_agent_failures_total{job="agents", instance="a", service="orders", namespace="eu", cause="no_lease"}'
        values: 0 1 50 100 100
      - series: 'meshkit_agent_lease_lost_seconds{job="agents", instance="b", service="carts", namespace="carts"}'
        values: 0 5 20 35 0
      - series: 'meshkit_agent_failures_total{job="agents", instance="b", service="carts", namespace="carts", cause="no_lease"}'
        values: 0x4
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples:
          - {labels: '{alertname="MeshKitAgentLeaseLost", job="agents", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
