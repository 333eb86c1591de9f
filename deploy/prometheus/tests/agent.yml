rule_files:
  - ../rules/agent.yml
evaluation_interval: 15s
tests:
  - name: refused requests fire above one percent
    interval: 15s
    input_series:
      - series: 'meshkit_agent_requests_total{job="orders", instance="a", outcome="local"}'
        values: 0+1000x60
      - series: 'meshkit_agent_requests_total{job="orders", instance="a", outcome="refused"}'
        values: 0+5x24 220+100x35
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MeshKitAgentRefuses", job="orders"}', value: 1}]
  - name: failed requests fire above one percent
    interval: 15s
    input_series:
      - series: 'meshkit_agent_requests_total{job="orders", instance="a", outcome="local"}'
        values: 0+1000x60
      - series: 'meshkit_agent_requests_total{job="orders", instance="a", outcome="failed"}'
        values: 0+5x24 220+100x35
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MeshKitAgentRequestsFail", job="orders"}', value: 1}]
