# Targets from service discovery: they vanish, and have labels of the same names as ours.
#
#   promtool test rules configs/prometheus/alerts-discovery-test.yml
rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - name: one node vanishes, then another, and both return
    interval: 1m
    input_series:
      - {series: 'up{job="flotilla", cluster="c", instance="a"}', values: 1x20}
      - {series: 'up{job="flotilla", cluster="c", instance="b"}', values: 1x9 stale _x4 1x5}
      - {series: 'up{job="flotilla", cluster="c", instance="c"}', values: 1x4 stale _x9 1x5}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="1"}', values: 1x20}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="2"}', values: 1x20}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="3"}', values: 1x20}
      - {series: 'flotilla_peers_unlinked{job="flotilla", cluster="c", instance="a"}', values: 0x4 1x4 2x4 0x5}
    promql_expr_test:
      - eval_time: 4m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples: []
      - eval_time: 7m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaNodeDown", cluster="c"}', value: 1}
      - eval_time: 12m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaNodeDown", cluster="c"}', value: 1}
          - {labels: '{alertname="FlotillaMajorityDown", cluster="c"}', value: 1}
      - eval_time: 16m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples: []

  - name: a cluster vanishes beside another
    interval: 1m
    input_series:
      - {series: 'up{job="flotilla", cluster="c", instance="a"}', values: 1x4 stale}
      - {series: 'up{job="flotilla", cluster="other", instance="b"}', values: 1x120}
    promql_expr_test:
      - eval_time: 4m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples: []
      - eval_time: 7m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaMajorityDown", cluster="c"}', value: 1}
      - eval_time: 2h
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaMajorityDown", cluster="c"}', value: 1}

  - name: a removed node is not missed
    interval: 1m
    input_series:
      - {series: 'up{job="flotilla", cluster="c", instance="a"}', values: 1x9}
      - {series: 'up{job="flotilla", cluster="c", instance="b"}', values: 1x9}
      - {series: 'up{job="flotilla", cluster="c", instance="c"}', values: 1x4 stale}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="1"}', values: 1x9}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="2"}', values: 1x9}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="3"}', values: 1x4 stale}
      - {series: 'flotilla_peers_unlinked{job="flotilla", cluster="c", instance="a"}', values: 0x9}
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples: []

  - name: a node that has joined before it is a target is not missed
    interval: 1m
    input_series:
      - {series: 'up{job="flotilla", cluster="c", instance="a"}', values: 1x9}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="1"}', values: 1x9}
      - {series: 'flotilla_member_format{job="flotilla", cluster="c", instance="a", node="2"}', values: 1x9}
      - {series: 'flotilla_peers_unlinked{job="flotilla", cluster="c", instance="a"}', values: 0x9}
    promql_expr_test:
      - eval_time: 9m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples: []

  - name: targets have a zone
    interval: 1m
    input_series:
      - {series: 'flotilla_zone_up{job="flotilla", cluster="c", instance="a", zone="east", exported_zone="east"}', values: 1x50}
      - {series: 'flotilla_zone_up{job="flotilla", cluster="c", instance="a", zone="east", exported_zone="west"}', values: 1x39 0x10}
      - {series: 'flotilla_zone_loss_survived{job="flotilla", cluster="c", instance="a", zone="east", exported_zone="east"}', values: 1x50}
      - {series: 'flotilla_zone_loss_survived{job="flotilla", cluster="c", instance="a", zone="east", exported_zone="west"}', values: 0x50}
    promql_expr_test:
      - eval_time: 35m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaZoneLossNotSurvived", cluster="c", zone="west"}', value: 1}
      - eval_time: 45m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaZoneDown", cluster="c", zone="west"}', value: 1}

  - name: targets have a version
    interval: 1m
    input_series:
      - {series: 'flotilla_build_info{job="flotilla", cluster="c", instance="a", version="stable", exported_version="1"}', values: 1x250}
      - {series: 'flotilla_build_info{job="flotilla", cluster="c", instance="b", version="stable", exported_version="2"}', values: 1x250}
    promql_expr_test:
      - eval_time: 245m
        expr: count by (alertname, cluster, zone) (ALERTS{alertstate="firing", alertname!="FlotillaPeersUnlinked"})
        exp_samples:
          - {labels: '{alertname="FlotillaVersionsDiffer", cluster="c"}', value: 1}
