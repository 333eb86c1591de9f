rule_files:
  - ../rules/replication.yml
evaluation_interval: 5s
tests:
  - name: lag fires after a minute, across a leader change
    interval: 5s
    input_series:
      - series: 'meshkit_replication_lag_seconds{job="mesh", instance="n1", cluster="eu"}'
        values: 0 9 0 6x5 stale
      - series: 'meshkit_replication_lag_seconds{job="mesh", instance="n2", cluster="eu"}'
        values: _x9 9x10 0x9
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 80s
        exp_samples: [{labels: '{alertname="MeshKitReplicationLagging", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 110s
        exp_samples: []

  - name: a link that is down or refused fires after 15 seconds
    interval: 5s
    input_series:
      - series: 'meshkit_replication_link{job="mesh", instance="n1", cluster="eu", state="down"}'
        values: 1 1 0 1 1 0x9
      - series: 'meshkit_replication_link{job="mesh", instance="n1", cluster="eu", state="refused"}'
        values: 0x4 1x3 0x5
      - series: 'meshkit_replication_link{job="mesh", instance="n1", cluster="eu", state="streaming"}'
        values: 0 0 1 0x5 1x5
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 35s
        exp_samples: [{labels: '{alertname="MeshKitReplicationLinkDown", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 50s
        exp_samples: []

  - name: a needed seeding fires until it has finished
    interval: 5s
    input_series:
      - series: 'meshkit_replication_link{job="mesh", instance="n1", cluster="eu", state="seed_needed"}'
        values: 0 0 1 0x9
      - series: 'meshkit_replication_link{job="mesh", instance="n1", cluster="eu", state="seeding"}'
        values: 0x2 1x3 0x5
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10s
        exp_samples: [{labels: '{alertname="MeshKitReplicationSeedNeeded", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25s
        exp_samples: [{labels: '{alertname="MeshKitReplicationSeedNeeded", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40s
        exp_samples: []

  - name: a failed failover fires for 15 minutes
    interval: 5s
    input_series:
      - series: 'meshkit_failover_ended_timestamp_seconds{job="mesh", instance="n1", outcome="failed"}'
        values: _x4 20x200
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25s
        exp_samples: [{labels: '{alertname="MeshKitFailoverFailed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 900s
        exp_samples: [{labels: '{alertname="MeshKitFailoverFailed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 930s
        exp_samples: []

  - name: a hanging failover fires until any cluster knows its end
    interval: 5s
    input_series:
      - series: 'meshkit_failover_started_timestamp_seconds{job="mesh", instance="n1"}'
        values: _ 5x30
      - series: 'meshkit_failover_ended_timestamp_seconds{job="mesh", instance="n2", outcome="succeeded"}'
        values: 1x19 100x10
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 55s
        exp_samples: [{labels: '{alertname="MeshKitFailoverHanging", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 105s
        exp_samples: []

  - name: a lost lease fires until another cluster serves
    interval: 5s
    input_series:
      - series: 'meshkit_replication_serving{job="mesh", instance="n1"}'
        values: 1 0 1 0x20
      - series: 'meshkit_replication_serving{job="mesh", instance="n2"}'
        values: _x10 1x9
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: [{labels: '{alertname="MeshKitNoLease", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 55s
        exp_samples: []

  - name: a witness that one cluster cannot reach fires after a minute
    interval: 5s
    input_series:
      - series: 'meshkit_replication_witness_up{job="mesh", instance="n1"}'
        values: 1x30
      - series: 'meshkit_replication_witness_up{job="mesh", instance="n2"}'
        values: 1 0x15 1x9
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 60s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70s
        exp_samples: [{labels: '{alertname="MeshKitWitnessAway", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: []

  - name: a later success resolves a failed failover
    interval: 5s
    input_series:
      - series: 'meshkit_failover_ended_timestamp_seconds{job="mesh", instance="n1", outcome="failed"}'
        values: _x4 20x30
      - series: 'meshkit_failover_ended_timestamp_seconds{job="mesh", instance="n2", outcome="succeeded"}'
        values: 1x11 60x20
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10s
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: [{labels: '{alertname="MeshKitFailoverFailed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 65s
        exp_samples: []

  - name: an automatic failover alerts at once, and a blocked one after a minute
    interval: 5s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="n1", name="AUTO_FAILOVER_USED"}'
        values: 1x2 stale
      - series: 'meshkit_finding{job="mesh", instance="n1", name="AUTO_FAILOVER_BLOCKED"}'
        values: 1x15 stale
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10s
        exp_samples: [{labels: '{alertname="MeshKitAutoFailoverUsed", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70s
        exp_samples: [{labels: '{alertname="MeshKitAutoFailoverBlocked", job="mesh"}', value: 1}]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: []
