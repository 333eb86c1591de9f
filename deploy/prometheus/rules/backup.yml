# The alert for the scheduled backups of the Helm chart.
groups:
  - name: meshkit-backup
    rules:
      - alert: MeshKitBackupOverdue
        # The ranges keep it working while the backups' pod is gone.
        expr: >-
          time() - max by (job, instance) (last_over_time(meshkit_backup_saved_seconds[7d]))
          > max by (job, instance) (last_over_time(meshkit_backup_interval_seconds[7d]))
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The last verified backup is an hour older than the schedule allows.
          description: Read the log of the Deployment that saves the backups.
          runbook: docs/runbooks/node-alerts.md#meshkitbackupoverdue
