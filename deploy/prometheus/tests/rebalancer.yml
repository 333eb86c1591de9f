rule_files:
  - ../rules/rebalancer.yml
evaluation_interval: 1m
tests:
  - name: a peer that is due for an hour fires once, and resolves
    interval: 1m
    input_series:
      - series: 'meshkit_rebalancer_peer_due_seconds{job="mesh", instance="n1"}'
        values: 0+60x70 0x5
      - series: 'meshkit_rebalancer_peer_due_seconds{job="mesh", instance="n2"}'
        values: 0+60x70 0x5
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 63m
        exp_samples: [{labels: '{alertname="MeshKitPeerUnbalanced", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 73m
        exp_samples: []

  - name: a pending plan fires after 15 minutes, across a leader change
    interval: 1m
    input_series:
      - series: 'meshkit_rebalancer_plans_pending{job="mesh", instance="n1"}'
        values: 1x7 0x25
      - series: 'meshkit_rebalancer_plans_pending{job="mesh", instance="n2"}'
        values: 0x8 1x11 0x12
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="MeshKitRebalancePlanWaiting", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 26m
        exp_samples: []

  - name: a slow plan is quiet, and a stalled one fires
    interval: 1m
    input_series:
      - series: 'meshkit_rebalancer_plan_stalled_seconds{job="mesh", instance="n1"}'
        values: 0 60 110 5 65 125 185 245 0
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MeshKitRebalancePlanStalled", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []

  - name: a failed plan fires by its counter, and a completed one is quiet
    interval: 1m
    input_series:
      - series: 'meshkit_rebalancer_plans_total{job="mesh", instance="n1", outcome="failed"}'
        values: 0x5 1x25
      - series: 'meshkit_rebalancer_plans_total{job="mesh", instance="n1", outcome="completed"}'
        values: 0+1x30
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MeshKitRebalancePlanFailed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []

  - name: a failed plan fires by the state if the counter was lost
    interval: 1m
    input_series:
      - series: 'meshkit_rebalancer_state{job="mesh", instance="n2", state="failed"}'
        values: 0x2 1x9 0x3
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="MeshKitRebalancePlanFailed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
