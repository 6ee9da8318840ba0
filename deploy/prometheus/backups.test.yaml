# These alerts take days to fire, so they are evaluated less often than in alerts.test.yaml.
rule_files: [alerts.yaml]
evaluation_interval: 5m
tests:
  - name: an old or missing backup alerts, except where none can be recorded
    interval: 5m
    input_series:
      - {series: 'trine_last_backup_timestamp_seconds{cluster="old",instance="a"}', values: "1x600 180000x10"}
      - {series: 'trine_last_backup_timestamp_seconds{cluster="never",instance="b"}', values: "0x610"}
      - {series: 'trine_last_backup_timestamp_seconds{cluster="unformed",instance="c"}', values: "-1+0x610"}
    alert_rule_test:
      - {eval_time: 23h, alertname: TrineBackupMissing, exp_alerts: []}
      - eval_time: 25h
        alertname: TrineBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: never}
            exp_annotations:
              summary: No backup has been taken
              runbook: docs/operate/alerts.md#trinebackupmissing
      - {eval_time: 47h, alertname: TrineBackupOld, exp_alerts: []}
      - eval_time: 49h
        alertname: TrineBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, cluster: old}
            exp_annotations:
              summary: The last backup is more than two days old
              runbook: docs/operate/alerts.md#trinebackupold
      - {eval_time: 50h30m, alertname: TrineBackupOld, exp_alerts: []}
