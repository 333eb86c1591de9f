rule_files:
  - ../rules/audit.yml
evaluation_interval: 1m
tests:
  - name: a growing trail without checkpoints fires until one is signed
    interval: 1m
    input_series:
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 100+5x30
      - series: 'meshkit_audit_signed_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 99x17 180x12
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a1", cluster="us", role="active"}'
        values: 1x40
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MeshKitAuditUnsigned", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: []

  - name: an idle mesh and its first write are quiet
    interval: 1m
    input_series:
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 100x20 101 101 102x9
      - series: 'meshkit_audit_signed_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 98x22 101x9
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a1", cluster="us", role="active"}'
        values: 1x40
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 28m
        exp_samples: []

  - name: a passive cluster that was cut off before a checkpoint is quiet
    interval: 1m
    input_series:
      - series: 'meshkit_revision{job="mesh", node_cluster="eu", instance="b1"}'
        values: 100x10 105x19
      - series: 'meshkit_audit_signed_revision{job="mesh", node_cluster="eu", instance="b1"}'
        values: 99x30
      - series: 'meshkit_replication_role{job="mesh", node_cluster="eu", instance="b1", cluster="eu", role="active"}'
        values: 0x30
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: []

  - name: a failed write fires for 5 minutes
    interval: 1m
    input_series:
      - series: 'meshkit_audit_file_errors_total{job="mesh", node_cluster="us", instance="a1"}'
        values: 0 0 0 2x12
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MeshKitAuditFileErrors", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []

  - name: a stopped writer fires, and one that trails slightly does not
    interval: 1m
    input_series:
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 100+10x20
      - series: 'meshkit_audit_file_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 100x12 230+10x7
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a2"}'
        values: 100+10x20
      - series: 'meshkit_audit_file_revision{job="mesh", node_cluster="us", instance="a2"}'
        values: 95+10x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MeshKitAuditFileBehind", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: []

  - name: failures add up over nodes
    interval: 1m
    input_series:
      - series: 'meshkit_api_auth_failures_total{job="mesh", node_cluster="us", instance="a1"}'
        values: 0+40x20 800x10
      - series: 'meshkit_api_auth_failures_total{job="mesh", node_cluster="us", instance="a2"}'
        values: 0+40x20 800x10
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="MeshKitAuthFailures", job="mesh"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 26m
        exp_samples: []

  - name: occasional failures are quiet
    interval: 1m
    input_series:
      - series: 'meshkit_api_auth_failures_total{job="mesh", node_cluster="us", instance="a1"}'
        values: 0+40x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: []

  - name: a request fires until it is decided, although a node that is cut off still counts it
    interval: 1m
    input_series:
      - series: 'meshkit_approvals_pending{job="mesh", node_cluster="us", instance="a1", action="peers.drain"}'
        values: 1x20 stale
      - series: 'meshkit_approvals_pending{job="mesh", node_cluster="us", instance="a2", action="peers.drain"}'
        values: 1x30
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a1"}'
        values: 100x20 101x9
      - series: 'meshkit_revision{job="mesh", node_cluster="us", instance="a2"}'
        values: 100x30
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a1", cluster="us", role="active"}'
        values: 1x30
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a2", cluster="us", role="active"}'
        values: 1x30
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MeshKitApprovalWaiting", job="mesh", action="peers.drain"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples: []
