# promtool test rules configs/prometheus/alerts-hours-test.yml
#
# States that last for hours. Rules are evaluated every ten minutes here: in the steps of alerts-test.yml these tests
# would take minutes.
rule_files:
  - alerts.yml

evaluation_interval: 10m

tests:
  # `always` has listened beyond loopback since its first start, `since` from its restart after an hour on.
  - interval: 1m
    input_series:
      - series: 'flotilla_insecure{job="flotilla", cluster="c", instance="always"}'
        values: '1x2000'
      - series: 'flotilla_insecure{job="flotilla", cluster="d", instance="since"}'
        values: '0x60 1x2000'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 50m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaInsecure", alertstate="firing", instance="always", severity="ticket"}'
            value: 1
      - expr: ALERTS
        eval_time: 26h
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaInsecure", alertstate="firing", instance="always", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaInsecure", alertstate="firing", instance="since", severity="ticket"}'
            value: 1

  # The backups of `c` end after the first one, and the node that made it is restarted. `d` never had any.
  - interval: 15m
    input_series:
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="c", instance="a"}'
        values: '0x4 3600x40 0x200'
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="c", instance="b"}'
        # Its clock is a year ahead.
        values: '0x8 31536000x232'
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="d", instance="c"}'
        values: '0x240'
    alert_rule_test:
      - eval_time: 36h
        alertname: FlotillaBackupOld
        exp_alerts: []
      - eval_time: 38h
        alertname: FlotillaBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, cluster: c }
            exp_annotations:
              summary: "the last backup of c is 1d 13h 0m 0s old"
              description: "Losing the cluster would lose all writes since then. Run `flotilla backup create`, and check the backup job."

  # The upgrade of `c` stops after one node; that of `d` ends after an hour.
  - interval: 1m
    input_series:
      - series: 'flotilla_build_info{job="flotilla", cluster="c", instance="a", version="1"}'
        values: '1x300'
      - series: 'flotilla_build_info{job="flotilla", cluster="c", instance="b", version="2"}'
        values: '1x300'
      - series: 'flotilla_build_info{job="flotilla", cluster="d", instance="c", version="1"}'
        values: '1x60 stale'
      - series: 'flotilla_build_info{job="flotilla", cluster="d", instance="d", version="2"}'
        values: '1x300'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 250m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaVersionsDiffer", alertstate="firing", cluster="c", severity="ticket"}'
            value: 1
