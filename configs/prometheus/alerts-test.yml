# promtool test rules configs/prometheus/alerts-test.yml
rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  - interval: 15s
    input_series:
      - series: 'up{job="flotilla", cluster="c", instance="a"}'
        values: '1x40'
      - series: 'up{job="flotilla", cluster="c", instance="b"}'
        values: '1 1 0x38'
      - series: 'up{job="flotilla", cluster="c", instance="c"}'
        values: '1x20 0x20'
      - series: 'flotilla_shards_leaderless{job="flotilla", cluster="c", instance="a"}'
        values: '0x20 3x20'
      - series: 'flotilla_insecure{job="flotilla", cluster="c", instance="a"}'
        values: '0x40'
      - series: 'flotilla_build_info{job="flotilla", cluster="c", instance="a", version="1"}'
        values: '1x40'
      - series: 'flotilla_disk_full{job="flotilla", cluster="c", instance="a"}'
        values: '0x20 1x20'
      - series: 'flotilla_ready{job="flotilla", cluster="c", instance="a"}'
        values: '1x4 0x60'
      - series: 'flotilla_shards_behind{job="flotilla", cluster="c", instance="a"}'
        values: '2x60'
      - series: 'flotilla_peers_unlinked{job="flotilla", cluster="c", instance="a"}'
        values: '0x10 1x50'
    alert_rule_test:
      - eval_time: 6m
        alertname: FlotillaNotReady
        exp_alerts: []
      - eval_time: 7m
        alertname: FlotillaNotReady
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "a has not been ready for five minutes"
              description: "Load balancers send it no requests, and no other node should stop now. Its /readyz says why."
      - eval_time: 9m
        alertname: FlotillaReplicasBehind
        exp_alerts: []
      - eval_time: 11m
        alertname: FlotillaReplicasBehind
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "2 replicas on a are behind"
              description: "For ten minutes they have lacked entries that were committed more than a second before. If another node stops, writes wait for them."
      - eval_time: 7m
        alertname: FlotillaPeersUnlinked
        exp_alerts: []
      - eval_time: 9m
        alertname: FlotillaPeersUnlinked
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "a has no two-way connection to 1 nodes"
              description: "`flotilla status` says which nodes, and why. A node that a leader cannot connect to gets no entries from it."
      - eval_time: 3m
        alertname: FlotillaDiskFull
        exp_alerts: []
      - eval_time: 8m
        alertname: FlotillaDiskFull
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a refuses new data: its disk is full"
              description: "Reads work, and deletes unless a snapshot holds their space. Free space on the disk of its data directory; no restart is needed."
      - eval_time: 3m
        alertname: FlotillaNodeDown
        exp_alerts:
          - exp_labels: { severity: page, job: flotilla, cluster: c, instance: b }
            exp_annotations:
              summary: "b does not answer"
              description: "The cluster serves while a majority of its nodes runs. Find the cause before another node fails."
      - eval_time: 3m
        alertname: FlotillaMajorityDown
        exp_alerts: []
      - eval_time: 8m
        alertname: FlotillaMajorityDown
        exp_alerts:
          - exp_labels: { severity: page, cluster: c }
            exp_annotations:
              summary: "half or more of the nodes of c do not answer"
              description: "Shards without a quorum are unavailable until their nodes return."
      - eval_time: 4m
        alertname: FlotillaShardsLeaderless
        exp_alerts: []
      - eval_time: 8m
        alertname: FlotillaShardsLeaderless
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a knows no leader for 3 shards"
              description: "Requests for their keys fail. `flotilla status` names the shards; a majority of their replicas is missing, or nodes cannot reach each other."
      - eval_time: 8m
        alertname: FlotillaInsecure
        exp_alerts: []
      - eval_time: 8m
        alertname: FlotillaVersionsDiffer
        exp_alerts: []

  # Single events, counted: `old` runs for long and counts one after six minutes; `new` had counted one before it was
  # read for the first time; `again` counts one after each of its starts; `calm` counted some long ago.
  - interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="flotilla", instance="old"}'
        values: '-90000x99'
      - series: 'process_start_time_seconds{job="flotilla", instance="new"}'
        values: '_x4 300x95'
      - series: 'process_start_time_seconds{job="flotilla", instance="again"}'
        values: '-90000x4 300x95'
      - series: 'process_start_time_seconds{job="flotilla", instance="calm"}'
        values: '-90000x99'
      - series: 'flotilla_store_damaged_pages_total{job="flotilla", instance="old"}'
        values: '0x99'
      - series: 'flotilla_store_damaged_pages_total{job="flotilla", instance="new"}'
        values: '_x4 0x95'
      - series: 'flotilla_store_damaged_pages_total{job="flotilla", instance="again"}'
        values: '0x99'
      - series: 'flotilla_store_damaged_pages_total{job="flotilla", instance="calm"}'
        values: '0x99'
      - series: 'flotilla_router_in_doubt_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_router_in_doubt_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_router_in_doubt_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_router_in_doubt_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_store_corruptions_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_store_corruptions_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_store_corruptions_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_store_corruptions_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_journal_corrupt_records_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_journal_corrupt_records_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_journal_corrupt_records_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_journal_corrupt_records_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_shard_rows_lost_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_shard_rows_lost_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_shard_rows_lost_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_shard_rows_lost_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_store_checkpoint_failures_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_store_checkpoint_failures_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_store_checkpoint_failures_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_store_checkpoint_failures_total{job="flotilla", instance="calm"}'
        values: '7x99'
      - series: 'flotilla_resp_connections_refused_total{job="flotilla", instance="old"}'
        values: '0x5 1x93'
      - series: 'flotilla_resp_connections_refused_total{job="flotilla", instance="new"}'
        values: '_x4 1x95'
      - series: 'flotilla_resp_connections_refused_total{job="flotilla", instance="again"}'
        values: '1x99'
      - series: 'flotilla_resp_connections_refused_total{job="flotilla", instance="calm"}'
        values: '7x99'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", instance=~"old|new|again"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="FlotillaCheckpointsFail"}'
            value: 3
          - labels: '{alertname="FlotillaConnectionsRefused"}'
            value: 3
          - labels: '{alertname="FlotillaCorruption"}'
            value: 3
          - labels: '{alertname="FlotillaJournalCorruption"}'
            value: 3
          - labels: '{alertname="FlotillaRowsLost"}'
            value: 3
          - labels: '{alertname="FlotillaWritesInDoubt"}'
            value: 3
      - expr: ALERTS{instance="calm"}
        eval_time: 8m
        exp_samples: []
      - expr: ALERTS
        eval_time: 90m
        exp_samples: []

  # A node that is refused goes on trying; one that was removed from its cluster is refused a few times and ends.
  - interval: 30s
    input_series:
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", cluster="c", instance="a"}'
        values: '0x10 0+30x40'
      - series: 'flotilla_peer_rejected_handshakes_total{job="flotilla", cluster="c", instance="b"}'
        values: '0x10 3x40'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaPeersRefuse", alertstate="firing", instance="a", severity="ticket"}'
            value: 1

  # One in ten commands of `busy` is refused for ten minutes. Those of `wrong` are invalid. `stops` refuses
  # many in the second before its restart.
  - interval: 15s
    input_series:
      - series: 'flotilla_resp_commands_total{job="flotilla", cluster="c", instance="busy", command="set"}'
        values: '0+1000x120'
      - series: 'flotilla_resp_errors_total{job="flotilla", cluster="c", instance="busy", kind="busy"}'
        values: '0x20 0+100x40 4000x60'
      - series: 'flotilla_resp_commands_total{job="flotilla", cluster="c", instance="wrong", command="set"}'
        values: '0+1000x120'
      - series: 'flotilla_resp_errors_total{job="flotilla", cluster="c", instance="wrong", kind="request"}'
        values: '0+500x120'
      - series: 'flotilla_resp_commands_total{job="flotilla", cluster="c", instance="stops", command="set"}'
        values: '0+1000x28 0+1000x91'
      - series: 'flotilla_resp_errors_total{job="flotilla", cluster="c", instance="stops", kind="try_again"}'
        values: '0x27 500 0x91'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaCommandsRefused", alertstate="firing", instance="busy", severity="ticket"}'
            value: 1
      - expr: ALERTS
        eval_time: 25m
        exp_samples: []

  # `load` is filled by a bulk load, `days` by 1 % an hour. `full` has always been at 65 %; `empty` takes its first data.
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_size_bytes{job="flotilla", cluster="c", instance="load"}'
        values: '1000x600'
      - series: 'flotilla_disk_free_bytes{job="flotilla", cluster="c", instance="load"}'
        values: '900x470 900-50x18 0x100'
      - series: 'flotilla_disk_size_bytes{job="flotilla", cluster="c", instance="days"}'
        values: '6000x600'
      - series: 'flotilla_disk_free_bytes{job="flotilla", cluster="c", instance="days"}'
        values: '1800-1x600'
      - series: 'flotilla_disk_size_bytes{job="flotilla", cluster="c", instance="full"}'
        values: '1000x600'
      - series: 'flotilla_disk_free_bytes{job="flotilla", cluster="c", instance="full"}'
        values: '350x600'
      - series: 'flotilla_disk_size_bytes{job="flotilla", cluster="c", instance="empty"}'
        values: '1000x600'
      - series: 'flotilla_disk_free_bytes{job="flotilla", cluster="c", instance="empty"}'
        values: '1000-1x400 600x200'
    alert_rule_test:
      - eval_time: 7h
        alertname: FlotillaDiskFilling
        exp_alerts:
          - exp_labels: { severity: ticket, instance: days }
            exp_annotations:
              summary: "the disk of days is filling up: 23% free"
              description: "Less than 10 % is free, or the disk will be full within a day at this rate. The node rejects new data when only storage.disk_reserve is left."
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaDiskFilling", alertstate="firing"})
        eval_time: 489m
        exp_samples:
          - labels: '{instance="days"}'
            value: 1
          - labels: '{instance="load"}'
            value: 1

  # One certificate ends in ten days, another one in a month, and `none` has none.
  - interval: 15m
    input_series:
      - series: 'flotilla_certificate_expiry_seconds{job="flotilla", cluster="c", instance="soon"}'
        values: '864000x8'
      - series: 'flotilla_certificate_expiry_seconds{job="flotilla", cluster="c", instance="later"}'
        values: '2592000x8'
      - series: 'flotilla_certificate_expiry_seconds{job="flotilla", cluster="c", instance="none"}'
        values: '0x8'
    alert_rule_test:
      - eval_time: 0m
        alertname: FlotillaCertificateEnds
        exp_alerts:
          - exp_labels: { severity: ticket, instance: soon }
            exp_annotations:
              summary: "the certificate of soon expires in 10d 0h 0m 0s"
              description: "Clients will reject it then, and other nodes 30 days later. `flotilla status` says whether the certificate, an intermediate or the CA expires."

  # `ends` ends two minutes after each start, `new` is one of a rolling restart.
  - interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="flotilla", cluster="c", instance="ends"}'
        values: '60x2 180x2 300x2 420x2 540x2 660x2'
      - series: 'process_start_time_seconds{job="flotilla", cluster="c", instance="new"}'
        values: '60x5 420x12'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaRestarts", alertstate="firing", cluster="c", instance="ends", job="flotilla", severity="page"}'
            value: 1

  # The leaders of `rolling` change in one rolling restart, those of `flaps` all the time.
  - interval: 1m
    input_series:
      - series: 'flotilla_shards{job="flotilla", cluster="c", instance="rolling", role="follower"}'
        values: '8x90'
      - series: 'flotilla_shard_leader_changes_total{job="flotilla", cluster="c", instance="rolling"}'
        values: '0x10 0+8x6 48x74'
      - series: 'flotilla_shards{job="flotilla", cluster="d", instance="flaps", role="follower"}'
        values: '8x90'
      - series: 'flotilla_shard_leader_changes_total{job="flotilla", cluster="d", instance="flaps"}'
        values: '0+3x90'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaLeaderChanges", alertstate="pending", instance="rolling", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaLeaderChanges", alertstate="pending", instance="flaps", severity="ticket"}'
            value: 1
      - expr: ALERTS
        eval_time: 50m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaLeaderChanges", alertstate="firing", instance="flaps", severity="ticket"}'
            value: 1

  # The store of `full` cannot follow: its writes wait for ten seconds in each minute. Those of `once` waited once.
  - interval: 1m
    input_series:
      - series: 'flotilla_shard_writes_stalled_seconds_total{job="flotilla", cluster="c", instance="full"}'
        values: '0x5 0+10x20'
      - series: 'flotilla_shard_writes_stalled_seconds_total{job="flotilla", cluster="c", instance="once"}'
        values: '0x5 3x20'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 12m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaWritesStalled", alertstate="firing", instance="full", severity="ticket"}'
            value: 1

  # `c` loses a node after ten minutes, which nothing can replace. In `d` a node is away for five minutes, and then
  # replicas move one by one. `e` is a single node.
  - interval: 1m
    input_series:
      - series: 'flotilla_losses_survived{job="flotilla", cluster="c", instance="a"}'
        values: '1x10 0x50'
      - series: 'flotilla_replicas_to_move{job="flotilla", cluster="c", instance="a"}'
        values: '0x10 9x50'
      - series: 'flotilla_losses_survived{job="flotilla", cluster="d", instance="b"}'
        values: '1x10 0x5 1x45'
      - series: 'flotilla_replicas_to_move{job="flotilla", cluster="d", instance="b"}'
        values: '0x10 100-1x50'
      - series: 'flotilla_losses_survived{job="flotilla", cluster="e", instance="c"}'
        values: '0x60'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 35m
        exp_samples: []
      - expr: ALERTS
        eval_time: 45m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaNoLossSurvived", alertstate="firing", cluster="c", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaMovesStuck", alertstate="firing", cluster="c", severity="ticket"}'
            value: 1

  # `two` needs its zone `a`, which only one of its nodes sees. `hit` has lost zone `b`. In `cut` one node is isolated,
  # and `one` has a single zone.
  - interval: 1m
    input_series:
      - series: 'flotilla_zone_loss_survived{job="flotilla", cluster="two", instance="x", zone="a"}'
        values: '0x40'
      - series: 'flotilla_zone_loss_survived{job="flotilla", cluster="two", instance="y", zone="a"}'
        values: '1x40'
      - series: 'flotilla_zone_up{job="flotilla", cluster="two", instance="x", zone="a"}'
        values: '1x40'
      - series: 'flotilla_zone_loss_survived{job="flotilla", cluster="hit", instance="x", zone="a"}'
        values: '0x40'
      - series: 'flotilla_zone_up{job="flotilla", cluster="hit", instance="x", zone="b"}'
        values: '0x40'
      - series: 'flotilla_zone_up{job="flotilla", cluster="cut", instance="x", zone="b"}'
        values: '0x40'
      - series: 'flotilla_zone_up{job="flotilla", cluster="cut", instance="y", zone="b"}'
        values: '1x40'
      - series: 'flotilla_zone_up{job="flotilla", cluster="one", instance="x", zone="a"}'
        values: 'NaN NaN NaN NaN NaN NaN'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaZoneDown", alertstate="firing", cluster="hit", zone="b", severity="page"}'
            value: 1
      - expr: ALERTS
        eval_time: 35m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaZoneDown", alertstate="firing", cluster="hit", zone="b", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaZoneLossNotSurvived", alertstate="firing", cluster="two", zone="a", severity="ticket"}'
            value: 1

  # `load` is full in an hour. `burst` filled as fast for a minute; `slowly` has a week left.
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_full_in_seconds{job="flotilla", cluster="c", instance="load"}'
        values: '3600-60x30'
      - series: 'flotilla_disk_full_in_seconds{job="flotilla", cluster="c", instance="burst"}'
        values: '3600x16 Inf Inf Inf Inf Inf Inf Inf'
      - series: 'flotilla_disk_full_in_seconds{job="flotilla", cluster="c", instance="slowly"}'
        values: '604800-60x30'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 16m
        exp_samples: []
      - expr: ALERTS
        eval_time: 22m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaDiskFullSoon", alertstate="firing", instance="load", severity="page"}'
            value: 1

  # Node `a` has a wrong clock, a backlog, and a disk that is full and takes a second for each sync. Node `b` is sound.
  - interval: 1m
    input_series:
      - series: 'flotilla_clock_off{job="flotilla", cluster="c", instance="a"}'
        values: '1x20'
      - series: 'flotilla_shards_lagging{job="flotilla", cluster="c", instance="a", entries_above="10000"}'
        values: '1x20'
      - series: 'flotilla_shards_lagging{job="flotilla", cluster="c", instance="b", entries_above="1000"}'
        values: '1x20'
      - series: 'flotilla_journal_full{job="flotilla", cluster="c", instance="a"}'
        values: '1x20'
      - series: 'flotilla_disk_slow{job="flotilla", cluster="c", instance="a"}'
        values: '1x20'
      - series: 'flotilla_journal_sync_duration_seconds_bucket{job="flotilla", cluster="c", instance="a", le="0.05"}'
        values: '0x20'
      - series: 'flotilla_journal_sync_duration_seconds_bucket{job="flotilla", cluster="c", instance="a", le="1.6"}'
        values: '0+60x20'
      - series: 'flotilla_journal_sync_duration_seconds_bucket{job="flotilla", cluster="c", instance="a", le="+Inf"}'
        values: '0+60x20'
      - series: 'flotilla_journal_sync_duration_seconds_bucket{job="flotilla", cluster="c", instance="b", le="0.05"}'
        values: '0+60x20'
      - series: 'flotilla_journal_sync_duration_seconds_bucket{job="flotilla", cluster="c", instance="b", le="+Inf"}'
        values: '0+60x20'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaClockOff", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaReplicasLagging", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaJournalFull", alertstate="firing", instance="a", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaDiskSlow", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaSyncsSlow", alertstate="firing", instance="a", severity="ticket"}'
            value: 1

  # A node joins on a disk that is more than half full, and receives its replicas within five minutes.
  - interval: 1m
    input_series:
      - series: 'flotilla_disk_size_bytes{job="flotilla", cluster="c", instance="joins"}'
        values: '1000x120'
      - series: 'flotilla_disk_free_bytes{job="flotilla", cluster="c", instance="joins"}'
        values: '390-10x5 340x114'
    promql_expr_test:
      - expr: count_over_time(ALERTS[2h])
        eval_time: 2h
        exp_samples: []

  # `damaged` keeps a suspect replica. `gives` is scraped just before it deletes one that has moved away.
  - interval: 15s
    input_series:
      - series: 'flotilla_shards_suspect{job="flotilla", cluster="c", instance="damaged"}'
        values: '1x12'
      - series: 'flotilla_shards_suspect{job="flotilla", cluster="c", instance="gives"}'
        values: '0x7 1 0x4'
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaShardsSuspect", alertstate="firing", instance="damaged", severity="page"}'
            value: 1

  # A lock on node `a` stays. Those on node `b` end at their lifetime.
  - interval: 1m
    input_series:
      - series: 'flotilla_shards_oldest_lock_age_seconds{job="flotilla", cluster="c", instance="a"}'
        values: '0+60x10'
      - series: 'flotilla_shards_oldest_lock_age_seconds{job="flotilla", cluster="c", instance="b"}'
        values: '8x10'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaKeysLocked", alertstate="firing", instance="a", severity="page"}'
            value: 1

  # All nodes report the cluster's findings, and each alert fires once.
  - interval: 1m
    input_series:
      - series: 'flotilla_verify_differences{job="flotilla", cluster="c", instance="a"}'
        values: '1x5'
      - series: 'flotilla_verify_differences{job="flotilla", cluster="c", instance="b"}'
        values: '1x5'
      - series: 'flotilla_verify_rebuilt_replicas{job="flotilla", cluster="c", instance="a"}'
        values: '1x5'
      - series: 'flotilla_verify_uncompared_shards{job="flotilla", cluster="c", instance="a"}'
        values: '2x5'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaReplicasDiffer", alertstate="firing", cluster="c", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaReplicaRebuilt", alertstate="firing", cluster="c", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaReplicasUncompared", alertstate="firing", cluster="c", severity="ticket"}'
            value: 1

  # Programs with state machines and locks: `a` has each problem, and `b` only their harmless forms.
  - interval: 1m
    input_series:
      - series: 'flotilla_machine_stopped_copies{job="flotilla", cluster="c", instance="a"}'
        values: '1x20'
      - series: 'flotilla_machine_stopped_copies{job="flotilla", cluster="c", instance="b"}'
        values: '0x20'
      - series: 'flotilla_machine_lag_seconds{job="flotilla", cluster="c", instance="a"}'
        values: '0+60x20'
      - series: 'flotilla_machine_lag_seconds{job="flotilla", cluster="c", instance="b"}'
        values: '2x20'
      - series: 'flotilla_machine_trim_failures_total{job="flotilla", cluster="c", instance="a"}'
        values: '0+2x20'
      - series: 'flotilla_machine_trim_failures_total{job="flotilla", cluster="c", instance="b"}'
        values: '0 1x19'
      - series: 'flotilla_lock_wait_seconds_sum{job="flotilla", cluster="c", instance="a"}'
        values: '0+600x20'
      - series: 'flotilla_lock_wait_seconds_sum{job="flotilla", cluster="c", instance="b"}'
        values: '0+6x20'
      - series: 'flotilla_lock_wait_seconds_count{job="flotilla", cluster="c", instance="a"}'
        values: '0+20x20'
      - series: 'flotilla_lock_wait_seconds_count{job="flotilla", cluster="c", instance="b"}'
        values: '0+20x20'
      - series: 'flotilla_locks_lost_total{job="flotilla", cluster="c", instance="a"}'
        values: '0+1x20'
      - series: 'flotilla_locks_lost_total{job="flotilla", cluster="c", instance="b"}'
        values: '0x10 1x9'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaMachineStopped", alertstate="firing", instance="a", severity="page"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaMachineLagging", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaMachineTrimsFail", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaLockWaitsLong", alertstate="firing", instance="a", severity="ticket"}'
            value: 1
          - labels: 'ALERTS{alertname="FlotillaLocksLost", alertstate="firing", instance="a", severity="ticket"}'
            value: 1

  # The read errors of `passes` end within seconds.
  - interval: 15s
    input_series:
      - series: 'flotilla_shards_unrepairable{job="flotilla", cluster="c", instance="lasts"}'
        values: '0 1x10'
      - series: 'flotilla_shards_unrepairable{job="flotilla", cluster="d", instance="passes"}'
        values: '0 1 1 0x8'
    promql_expr_test:
      - expr: ALERTS
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="FlotillaDamageUnrepaired", alertstate="firing", instance="lasts", severity="page"}'
            value: 1
