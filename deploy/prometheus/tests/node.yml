rule_files:
  - ../rules/node.yml
evaluation_interval: 1m
tests:
  - name: low space fires after 10 minutes
    interval: 1m
    input_series:
      - series: 'meshkit_disk_free_bytes{job="mesh", node_cluster="us", instance="a1"}'
        values: 500 499x11 900x5
      - series: 'meshkit_disk_mark_bytes{job="mesh", node_cluster="us", instance="a1"}'
        values: 100x20
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MeshKitDiskLow", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: []

  - name: a disk that fills fast fires, and one that fills slowly does not
    interval: 1m
    input_series:
      - series: 'meshkit_disk_free_bytes{job="mesh", node_cluster="us", instance="a1"}'
        values: 10000-50x60 7000x90
      - series: 'meshkit_disk_mark_bytes{job="mesh", node_cluster="us", instance="a1"}'
        values: 100x150
      - series: 'meshkit_disk_free_bytes{job="mesh", node_cluster="us", instance="a2"}'
        values: 10000-5x150
      - series: 'meshkit_disk_mark_bytes{job="mesh", node_cluster="us", instance="a2"}'
        values: 100x150
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{alertname="MeshKitDiskFillingUp", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: []

  - name: the alarm NOSPACE fires once, although two nodes report it
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="NOSPACE", node="2"}'
        values: _ 1x2 stale
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a2", name="NOSPACE", node="2"}'
        values: _ 1x2 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitDiskFull", job="mesh", node_cluster="us", node="2"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: the alarm CORRUPT fires once, although two nodes report it
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="CORRUPT", node="2"}'
        values: _ 1x2 stale
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a2", name="CORRUPT", node="2"}'
        values: _ 1x2 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitStateCorrupt", job="mesh", node_cluster="us", node="2"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: a clock that is behind fires, and a small offset does not
    interval: 1m
    input_series:
      - series: 'meshkit_clock_offset_seconds{job="mesh", node_cluster="us", instance="a1", node="2"}'
        values: 0 -0.6x6 0x5
      - series: 'meshkit_clock_offset_seconds{job="mesh", node_cluster="us", instance="a1", node="3"}'
        values: 0.4x12
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="MeshKitClockDrifting", job="mesh", node_cluster="us", node="2"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []

  - name: the alarm CLOCK fires once, although two nodes report it
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="CLOCK", node="2"}'
        values: _ 1x2 stale
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a2", name="CLOCK", node="2"}'
        values: _ 1x2 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitClockOff", job="mesh", node_cluster="us", node="2"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: the alarm SLOW fires once, although two nodes report it
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="SLOW", node="2"}'
        values: _ 1x2 stale
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a2", name="SLOW", node="2"}'
        values: _ 1x2 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitNodeSlow", job="mesh", node_cluster="us", node="2"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: the alarm CERTIFICATE fires until the renewal
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="CERTIFICATE", node="1"}'
        values: _ 1x2 stale
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MeshKitCertificateExpiresSoon", job="mesh", node_cluster="us", node="1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: the alarm ISSUER fires after 15 minutes
    interval: 1m
    input_series:
      - series: 'meshkit_alarm{job="mesh", node_cluster="us", instance="a1", name="ISSUER", node="1"}'
        values: 1x16
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MeshKitIssuerUnreachable", job="mesh", node_cluster="us", node="1"}', value: 1}]

  - name: expiring credentials and failed reloads fire once for both regions
    interval: 1m
    input_series:
      - series: 'meshkit_finding{job="mesh", node_cluster="us", name="CREDENTIAL_EXPIRES", severity="critical"}'
        values: 1x9
      - series: 'meshkit_finding{job="mesh", node_cluster="eu", name="CREDENTIAL_EXPIRES", severity="critical"}'
        values: 1x9
      - series: 'meshkit_finding{job="mesh", node_cluster="us", name="CREDENTIAL_EXPIRES", severity="warning", service="orders"}'
        values: 1x9
      - series: 'meshkit_finding{job="mesh", node_cluster="us", name="RELOAD_FAILED", severity="warning"}'
        values: 1x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="MeshKitCredentialAboutToExpire", job="mesh"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MeshKitCredentialAboutToExpire", job="mesh"}', value: 1}
          - {labels: '{alertname="MeshKitCredentialExpiresSoon", job="mesh", service="orders"}', value: 1}
          - {labels: '{alertname="MeshKitReloadFailed", job="mesh"}', value: 1}

  - name: an expiring authority fires once, until it is dropped
    interval: 1m
    input_series:
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="ca", fingerprint="old"}'
        values: 5184120x4 stale
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="eu", instance="b1", use="ca", fingerprint="old"}'
        values: 5184120x4 stale
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="ca", fingerprint="new"}'
        values: 77760000x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MeshKitCaExpiresSoon", job="mesh", fingerprint="old"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []

  - name: short-lived certificates fire only near their end
    interval: 1m
    input_series:
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="node", fingerprint="hour"}'
        values: 3600x60
      - series: 'meshkit_certificate_lifetime_seconds{job="mesh", node_cluster="us", instance="a1", use="node", fingerprint="hour"}'
        values: 3600x60
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="ca", fingerprint="day"}'
        values: 86400x60
      - series: 'meshkit_certificate_lifetime_seconds{job="mesh", node_cluster="us", instance="a1", use="ca", fingerprint="day"}'
        values: 86400x60
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 53m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: [{labels: '{alertname="MeshKitCertificateExpiresThisWeek", job="mesh", node_cluster="us", instance="a1"}', value: 1}]

  - name: a certificate in its last week fires until the renewal
    interval: 1m
    input_series:
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="node", fingerprint="old"}'
        values: 604920x4 stale
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="node", fingerprint="new"}'
        values: _x5 31536000x5
      - series: 'meshkit_certificate_expiry_seconds{job="mesh", node_cluster="us", instance="a1", use="ca", fingerprint="ca"}'
        values: 77760000x9
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MeshKitCertificateExpiresThisWeek", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []

  - name: a node whose clients fall back from HTTP/3 fires until they stop, and one with a few such clients is quiet
    interval: 1m
    input_series:
      - series: 'meshkit_api_requests_total{job="mesh", node_cluster="us", instance="a1", transport="h2"}'
        values: 0+600x60
      - series: 'meshkit_api_transport_downgrades_total{job="mesh", node_cluster="us", instance="a1", reason="timeout"}'
        values: 0+300x40 12000x19
      - series: 'meshkit_api_requests_total{job="mesh", node_cluster="us", instance="a2", transport="h3"}'
        values: 0+570x60
      - series: 'meshkit_api_requests_total{job="mesh", node_cluster="us", instance="a2", transport="h2"}'
        values: 0+30x60
      - series: 'meshkit_api_transport_downgrades_total{job="mesh", node_cluster="us", instance="a2", reason="timeout"}'
        values: 0+30x60
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{alertname="MeshKitHttp3Downgrades", job="mesh", node_cluster="us", instance="a1"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 46m
        exp_samples: []
