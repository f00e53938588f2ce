# promtool test rules configs/prometheus/alerts-days-test.yml
#
# States that last longer than any window of a rule, or were there from the first scrape on. Rules are evaluated once an
# hour here, since weeks take long in the steps of alerts-test.yml.
rule_files:
  - alerts.yml

evaluation_interval: 1h

tests:
  # `stopped` has one backup, and the node that gave it is restarted. `resumed` has its next one after nine days, and
  # `never` none.
  - interval: 1h
    input_series:
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="stopped", instance="a"}'
        values: '0 3600x9 0x500'
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="resumed", instance="b"}'
        values: '0 3600x9 0x205 777600x30'
      - series: 'flotilla_backup_timestamp_seconds{job="flotilla", cluster="never", instance="c"}'
        values: '0x500'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1d
        exp_samples: []
      - expr: ALERTS{cluster="resumed"}
        eval_time: 10d
        exp_samples: []
      # By now `resumed` has not been scraped for a week: it exists no more.
      - expr: ALERTS
        eval_time: 20d
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaBackupOld", alertstate="firing", cluster="stopped", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaBackupMissing", alertstate="firing", cluster="never", severity="ticket"}'
            value: 1

  # `began` has lacked a node from its first scrape on, and `lost` loses one for good. `shrunk` keeps one copy on purpose.
  - interval: 1h
    input_series:
      - series: 'up{job="flotilla", cluster="began", instance="began1"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="began", instance="began2"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="began", instance="began3"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="lost", instance="lost1"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="lost", instance="lost2"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="lost", instance="lost3"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="shrunk", instance="shrunk1"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="shrunk", instance="shrunk2"}'
        values: '1x240'
      - series: 'up{job="flotilla", cluster="shrunk", instance="shrunk3"}'
        values: '1x240'
      - series: 'flotilla_losses_survived{job="flotilla", cluster="began", instance="began1"}'
        values: '0x240'
      - series: 'flotilla_losses_survived{job="flotilla", cluster="lost", instance="lost1"}'
        values: '1x5 0x240'
      - series: 'flotilla_losses_survived{job="flotilla", cluster="shrunk", instance="shrunk1"}'
        values: '1x5 0x240'
      - series: 'flotilla_copies{job="flotilla", cluster="shrunk", instance="shrunk1"}'
        values: '3x5 1x240'
    promql_expr_test:
      - expr: ALERTS{cluster="shrunk"}
        eval_time: 1d
        exp_samples: []
      - expr: ALERTS
        eval_time: 9d
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaNoLossSurvived", alertstate="firing", cluster="began", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaNoLossSurvived", alertstate="firing", cluster="lost", severity="page"}'
            value: 1
