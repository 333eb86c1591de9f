rule_files:
  - ../rules/quorum.yml
evaluation_interval: 15s
tests:
  - name: a lost quorum fires while another cluster is healthy
    interval: 15s
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 3 3 1x5 2x9
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="eu", instance="b1"}'
        values: 3x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="eu", instance="b1"}'
        values: 3x20
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1x20
      - series: 'meshkit_raft_role{job="mesh", node_cluster="eu", instance="b1", role="leader"}'
        values: 1x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 60s
        exp_samples: [{labels: '{alertname="MeshKitQuorumLost", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []

  - name: half of the voters is no quorum
    interval: 15s
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 4x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x3 2x9
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: [{labels: '{alertname="MeshKitQuorumLost", job="mesh", node_cluster="us"}', value: 1}]

  - name: an isolated node is no lost quorum
    interval: 15s
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x9
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 2x9
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a2"}'
        values: 3x9
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a2"}'
        values: 1x9
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: []

  - name: followers of a leader that is not scraped are quiet
    interval: 15s
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x9
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 0x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: []

  - name: a majority without a leader fires until one is elected
    interval: 15s
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x20
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1 1 stale _x6 1x9
      - series: 'meshkit_raft_role{job="mesh", node_cluster="eu", instance="b1", role="leader"}'
        values: 1x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 75s
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: [{labels: '{alertname="MeshKitNoLeader", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 150s
        exp_samples: []

  - name: a missing voter fires after 2 minutes, and a restart does not
    interval: 1m
    input_series:
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 3 2 3 2x3 3x5
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a2"}'
        values: 3x20
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a2"}'
        values: 0x20
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MeshKitVoterUnreachable", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []

  - name: six elections fire, and a rolling restart or a rebuilt node does not
    interval: 5m
    input_series:
      - series: 'meshkit_raft_term{job="mesh", node_cluster="us", instance="a1"}'
        values: 10x3 13 16x9
      - series: 'meshkit_raft_term{job="mesh", node_cluster="us", instance="a2"}'
        values: 0 10x2 13 16x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="MeshKitLeaderFlapping", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: a lagging node fires across a leader change
    interval: 1m
    input_series:
      - series: 'meshkit_raft_member_lag_entries{job="mesh", node_cluster="us", instance="a1", node="3"}'
        values: 999 1000x4 stale
      - series: 'meshkit_raft_member_lag_entries{job="mesh", node_cluster="us", instance="a2", node="3"}'
        values: _x6 5000x6 0x5
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MeshKitMemberLagging", job="mesh", node_cluster="us", node="3"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []

  - name: a node that is down fires, and another program's target does not
    interval: 1m
    input_series:
      - series: 'up{job="mesh", node_cluster="us", instance="a1"}'
        values: 1 0x3 1x5
      - series: 'up{job="mesh", node_cluster="us", instance="a2"}'
        values: 1x9
      - series: 'up{job="web", instance="x1"}'
        values: 0x9
      - series: 'up{job="web", instance="x2"}'
        values: 1x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MeshKitNodeDown", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []

  - name: a cluster that is down fires once, not per node
    interval: 1m
    input_series:
      - series: 'up{job="mesh", node_cluster="us", instance="a1"}'
        values: 1 0x4 1x5
      - series: 'up{job="mesh", node_cluster="us", instance="a2"}'
        values: 1 0x4 1x5
      - series: 'up{job="mesh", node_cluster="eu", instance="b1"}'
        values: 1x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitClusterUnreachable", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MeshKitClusterUnreachable", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []

  - name: two clusters under one label fire
    interval: 1m
    input_series:
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a1", cluster="us", role="active"}'
        values: 1x9
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a2", cluster="us", role="active"}'
        values: 1x9
      - series: 'meshkit_replication_role{job="mesh", node_cluster="us", instance="a3", cluster="eu", role="active"}'
        values: 0x6 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MeshKitClusterLabelWrong", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []

  - name: a missing label fires
    interval: 1m
    input_series:
      - series: 'meshkit_replication_role{job="mesh", instance="x1", cluster="us", role="active"}'
        values: 1x6 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MeshKitClusterLabelWrong", job="mesh"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []

  - name: a silent read-only node fires its own alert after 2 minutes, and none about voters
    interval: 15s
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", instance="a1", name="READ_ONLY_UNREACHABLE", severity="warning"}'
        values: _ 1x10 stale
      - series: 'meshkit_raft_voters{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x16
      - series: 'meshkit_raft_voters_reachable{job="mesh", node_cluster="us", instance="a1"}'
        values: 3x16
      - series: 'meshkit_raft_role{job="mesh", node_cluster="us", instance="a1", role="leader"}'
        values: 1x16
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 150s
        exp_samples: [{labels: '{alertname="MeshKitReadOnlyNodeUnreachable", job="mesh", node_cluster="us"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 210s
        exp_samples: []
