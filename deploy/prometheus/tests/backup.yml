rule_files:
  - ../rules/backup.yml
evaluation_interval: 1m
tests:
  - name: an overdue backup fires even while its pod is gone, until the next one
    interval: 1m
    input_series:
      - series: 'meshkit_backup_saved_seconds{job="prod-backup", instance="main"}'
        values: 0x10 _x129 8400x10
      - series: 'meshkit_backup_interval_seconds{job="prod-backup", instance="main"}'
        values: 3600x10 _x129 3600x10
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 115m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="MeshKitBackupOverdue", job="prod-backup", instance="main"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 145m
        exp_samples: []
  - name: a host that has never saved a backup fires, until its node is gone
    interval: 1m
    input_series:
      - series: 'meshkit_backup_saved_seconds{job="prod", instance="a"}'
        values: 0x130
      - series: 'meshkit_backup_interval_seconds{job="prod", instance="a"}'
        values: 900x130
      - series: 'meshkit_revision{job="prod", instance="a"}'
        values: 7x130
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{alertname="MeshKitBackupOverdue", job="prod", instance="a"}', value: 1}]
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 145m
        exp_samples: []
