rule_files:
  - ../rules/service.yml
evaluation_interval: 15s
tests:
  - name: mass silence fires after 30 seconds
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", service="orders", name="MASS_SILENCE", severity="critical"}'
        values: _ 1x3 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="MeshKitMassSilence", job="mesh", service="orders"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: []

  - name: silent owners that may still serve raise only a warning, after two minutes
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", service="carts", name="SHARDS_INTERRUPTED", severity="warning"}'
        values: 1x9 stale
      - series: 'meshkit_finding{job="mesh", instance="a1", service="carts", name="MASS_SILENCE", severity="warning"}'
        values: 1x9 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 105s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitShardsInterrupted", job="mesh", service="carts"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a rollback fires at once
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", service="orders", name="ROLLED_BACK", severity="critical"}'
        values: 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: [{labels: '{alertname="MeshKitRolledBack", job="mesh", service="orders"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []

  - name: differing rules and unsaved changes fire at once, and a stuck map and missing keys after a minute
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", service="orders", namespace="eu", name="REQUEST_RULES_DIFFER", severity="critical"}'
        values: _ 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a1", service="orders", namespace="eu", name="CHANGES_UNSAVED", severity="warning"}'
        values: _ 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a1", service="orders", name="MAP_STUCK", severity="warning"}'
        values: _ 1 1 1 1 1 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a1", service="orders", name="REQUESTS_WITHOUT_KEY", severity="warning"}'
        values: _ 1 1 1 1 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 0s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples:
          - {labels: '{alertname="MeshKitRequestRulesDiffer", job="mesh", service="orders", namespace="eu"}', value: 1}
          - {labels: '{alertname="MeshKitChangesUnsaved", job="mesh", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - {labels: '{alertname="MeshKitMapStuck", job="mesh", service="orders"}', value: 1}
          - {labels: '{alertname="MeshKitRequestsWithoutKey", job="mesh", service="orders"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: a failing shard fires after a minute, across a gap between two attempts
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", service="orders", name="SHARDS_FAILING", severity="critical"}'
        values: 1 1 stale 1 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MeshKitServiceFails", job="mesh", service="orders", name="SHARDS_FAILING"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: crowded zones fire after 10 minutes
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", service="orders", name="ZONES_CROWDED", severity="warning"}'
        values: 1x44 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MeshKitZonesCrowded", job="mesh", service="orders"}', value: 1}]

  - name: shards of peers without heartbeats fire after 10 minutes
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", service="orders", name="SHARDS_UNCONFIRMED", severity="warning"}'
        values: 1x44 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MeshKitShardsUnconfirmed", job="mesh", service="orders"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []

  - name: a forecast of a full disk fires after an hour
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", name="DISK_FILLING", severity="notice"}'
        values: 1x244 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples: [{labels: '{alertname="MeshKitHistoryFillsDisk", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 62m
        exp_samples: []

  - name: few remaining failovers fire after 5 minutes
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", name="FAILOVERS_LOW", severity="notice"}'
        values: 1x24 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MeshKitFailoversRunOut", job="mesh"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []

  - name: each namespace has one alert for unserved shards, across a change of leader
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", name="SHARDS_UNSERVED", severity="critical", service="orders", namespace="eu"}'
        values: 1 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a2", name="SHARDS_UNSERVED", severity="critical", service="orders", namespace="eu"}'
        values: _ _ 1 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a2", name="SHARDS_UNSERVED", severity="critical", service="carts", namespace="carts"}'
        values: _ _ 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 0s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples:
          - {labels: '{alertname="MeshKitShardsUnserved", job="mesh", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples:
          - {labels: '{alertname="MeshKitShardsUnserved", job="mesh", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples:
          - {labels: '{alertname="MeshKitShardsUnserved", job="mesh", service="orders", namespace="eu"}', value: 1}
          - {labels: '{alertname="MeshKitShardsUnserved", job="mesh", service="carts", namespace="carts"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []

  - name: a stopped service and short interruptions fire nothing
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", name="SERVICE_STOPPED", severity="notice", service="orders", namespace="eu"}'
        values: 1x60
      - series: 'meshkit_finding{job="mesh", instance="a1", name="SHARDS_INTERRUPTED", severity="warning", service="carts", namespace="carts"}'
        values: _x45 1x6 stale 1x7
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []

  - name: failing requests warn across a gap, and are critical from one half
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", name="REQUESTS_FAILING", severity="warning", service="orders"}'
        values: 1 1 stale 1 1 stale
      - series: 'meshkit_finding{job="mesh", instance="a1", name="REQUESTS_FAILING", severity="critical", service="orders"}'
        values: _x5 1 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - {labels: '{alertname="MeshKitRequestsFail", job="mesh", service="orders"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 105s
        exp_samples:
          - {labels: '{alertname="MeshKitRequestsFail", job="mesh", service="orders"}', value: 1}
          - {labels: '{alertname="MeshKitMostRequestsFail", job="mesh", service="orders"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []

  - name: an outage that has ended is reported at once
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", instance="a1", name="RECENT_OUTAGE", severity="notice", service="orders", namespace="eu"}'
        values: _ 1 1 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 0s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples:
          - {labels: '{alertname="MeshKitRecentOutage", job="mesh", service="orders", namespace="eu"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
