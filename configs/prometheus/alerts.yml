# Alert rules. Severity `page`: data or service is at risk now; `ticket`: within the week.
#
#   promtool check rules configs/prometheus/alerts.yml
#   promtool test rules configs/prometheus/*-test.yml
#
# docs/operate/runbook.md#alerts says what to do about each alert, and docs/operate/monitoring.md how `flotilla-bench alerts` checks
# them. That takes each multiple of 60 in an expression for seconds.
#
# increase() ignores what a counter has at its first scrape, such as damage that was found while the node started. So
# alerts about single events also match counters above 0 of processes that started within the same period.
# Alerts about states fire for as long as the state lasts, also if it was there at the first scrape.

groups:
  - name: flotilla
    rules:
      - record: cluster:flotilla_backup_timestamp_seconds:max
        # Nodes forget their last backup when they restart. This series feeds on itself, and so remembers it for as long
        # as the cluster is scraped.
        expr: |
          max by (cluster) (
            max_over_time(flotilla_backup_timestamp_seconds[1w])
              or max_over_time(cluster:flotilla_backup_timestamp_seconds:max[1w])
          ) and on (cluster) max_over_time(flotilla_backup_timestamp_seconds[1w])

      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The cluster serves while a majority of its nodes runs. Find the cause before another node fails."

      - alert: FlotillaMajorityDown
        expr: count by (cluster) (up{job="flotilla"} == 0) >= count by (cluster) (up{job="flotilla"}) / 2
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "half or more of the nodes of {{ $labels.cluster }} do not answer"
          description: "Shards without a majority of their replicas serve nothing until nodes come back."

      - alert: FlotillaNoLossSurvived
        # Meant are clusters of three nodes or more, and those that were so lately, unless they keep a single copy.
        expr: |
          min by (cluster) (flotilla_losses_survived) < 1
            and (count by (cluster) (up{job="flotilla"}) >= 3
              or max by (cluster) (max_over_time(flotilla_losses_survived[1w])) >= 1)
            unless max by (cluster) (flotilla_copies) == 1
        for: 30m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.cluster }} does not survive the loss of another node"
          description: "For half an hour some shard has had no replica to spare. `flotilla status` says what is missing. Stop no node."

      - alert: FlotillaZoneDown
        expr: max by (cluster, zone) (flotilla_zone_up) == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "zone {{ $labels.zone }} of {{ $labels.cluster }} is down"
          description: "No node of the other zones reaches any of its nodes. `flotilla status` says whether all shards serve. Stop no node."

      - alert: FlotillaZoneLossNotSurvived
        # While a zone is down the others are needed, which is no news. `for` leaves time for replicas to move.
        expr: |
          min by (cluster, zone) (flotilla_zone_loss_survived) == 0
            unless on (cluster) max by (cluster, zone) (flotilla_zone_up) == 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.cluster }} does not survive the loss of zone {{ $labels.zone }}"
          description: "Some shards, or the lists of nodes and users, have no majority without it. `flotilla status` says what to do."

      - alert: FlotillaMovesStuck
        expr: |
          max by (cluster) (flotilla_replicas_to_move) > 0
            unless max by (cluster) (changes(flotilla_replicas_to_move[10m])) > 0
        for: 20m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.cluster }} wait to be moved"
          description: "None has moved for half an hour: a join, drain or replacement does not end. `flotilla node list` says what it waits for."

      - alert: FlotillaRestarts
        expr: changes(process_start_time_seconds{job="flotilla"}[15m]) > 3
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} was restarted {{ $value }} times within a quarter of an hour"
          description: "It ends soon after each start; the end of its log says why. While it starts, it replaces no other node."

      - alert: FlotillaShardsLeaderless
        expr: max by (instance) (flotilla_shards_leaderless) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} knows no leader for {{ $value }} shards"
          description: "Requests for their keys fail. `flotilla status` names the shards; a majority of their replicas is missing, or nodes cannot reach each other."

      - alert: FlotillaShardsSuspect
        # A replica that has moved to another node counts as suspect here until it is deleted.
        expr: max by (instance) (flotilla_shards_suspect) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} lost journal content of {{ $value }} replicas"
          description: "These replicas no longer vote or acknowledge; their shards have one replica fewer. The disk or its file system damaged the journal."

      - alert: FlotillaLeaderChanges
        # A rolling restart changes each leader about four times, and is over then.
        expr: sum by (instance) (increase(flotilla_shard_leader_changes_total[15m])) > 4 * sum by (instance) (flotilla_shards)
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "leaders on {{ $labels.instance }} change repeatedly"
          description: "More than four times per shard in each quarter of an hour, for half an hour: a slow disk, a saturated machine or an unreliable network."

      - alert: FlotillaReplicasLagging
        expr: max by (instance) (flotilla_shards_lagging{entries_above="10000"}) > 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} do not keep up with applying"
          description: "More than 10,000 committed entries wait to be applied for ten minutes."

      - alert: FlotillaNotReady
        expr: max by (instance) (flotilla_ready) == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has not been ready for five minutes"
          description: "Load balancers send it no requests, and no other node should stop now. Its /readyz says why."

      - alert: FlotillaReplicasBehind
        expr: max by (instance) (flotilla_shards_behind) > 0
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are behind"
          description: "For ten minutes they have lacked entries that were committed more than a second before. If another node stops, writes wait for them."

      - alert: FlotillaPeersUnlinked
        expr: max by (instance) (flotilla_peers_unlinked) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} is not connected with {{ $value }} nodes in both directions"
          description: "`flotilla status` says which, and why. A node that others cannot connect to does not replicate the shards that they lead."

      - alert: FlotillaWritesInDoubt
        expr: |
          sum by (instance) (increase(flotilla_router_in_doubt_total[15m])) > 0
            or sum by (instance) (flotilla_router_in_doubt_total and on (instance) time() - process_start_time_seconds < 900) > 0
        labels:
          severity: ticket
        annotations:
          summary: "writes through {{ $labels.instance }} ended with unknown outcome"
          description: "Their replies were lost, and clients received INDOUBT. Expected around the loss of a node, not otherwise."

      - alert: FlotillaCorruption
        expr: |
          sum by (instance) (increase(flotilla_store_corruptions_total[1h]) + increase(flotilla_store_damaged_pages_total[1h])) > 0
            or sum by (instance) (flotilla_store_corruptions_total + flotilla_store_damaged_pages_total and on (instance) time() - process_start_time_seconds < 3600) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} read rows or pages whose checksum is wrong"
          description: "The store's file is damaged. Damaged rows are not served. Check the disk."

      - alert: FlotillaJournalCorruption
        expr: |
          sum by (instance) (increase(flotilla_journal_corrupt_records_total[1h])) > 0
            or sum by (instance) (flotilla_journal_corrupt_records_total and on (instance) time() - process_start_time_seconds < 3600) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} found damaged journal records"
          description: "The disk lost or changed synced records. Replicas that cannot prove that their log is whole become suspect; `flotilla status` names them."

      - alert: FlotillaJournalFull
        expr: max by (instance) (flotilla_journal_full) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its journal"
          description: "Pending writes wait for space, and new data is refused. Free space on the disk of its data directory; no restart is needed."

      - alert: FlotillaDiskFull
        expr: max by (instance) (flotilla_disk_full) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} refuses new data: its disk is full"
          description: "Reads and deletes work. Free space on the disk of its data directory; no restart is needed."

      - alert: FlotillaDiskFilling
        # No trend in a node's first hour: what it receives when it joins would be taken for its pace.
        expr: |
          min by (instance) (flotilla_disk_free_bytes / flotilla_disk_size_bytes) < 0.1
            or min by (instance) (flotilla_disk_free_bytes / flotilla_disk_size_bytes < 0.4
              and predict_linear(flotilla_disk_free_bytes[6h], 86400) < 0 and flotilla_disk_free_bytes offset 1h)
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "the disk of {{ $labels.instance }} fills up: {{ $value | humanizePercentage }} are free"
          description: "Less than a tenth is free, or nothing will be within a day if it goes on like this. The node refuses new data before the disk is full."

      - alert: FlotillaDiskFullSoon
        # FlotillaDiskFilling looks at six hours, and notices a sudden load late. This metric remembers a short
        # load for a quarter of an hour, so `for` is longer.
        expr: min by (instance) (flotilla_disk_full_in_seconds) < 2 * 3600
        for: 20m
        labels:
          severity: page
        annotations:
          summary: "the disk of {{ $labels.instance }} is full in {{ $value | humanizeDuration }}"
          description: "It has been filling at such a pace for twenty minutes. Find what writes, or add space."

      - alert: FlotillaDiskSlow
        expr: max by (instance) (flotilla_disk_slow) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} transfers its leaderships: its disk is too slow"
          description: "Journal writes take longer than storage.disk_stall_max. Nodes with faster disks lead until it is fast again; if there are none, it remains leader."

      - alert: FlotillaClockOff
        expr: max by (instance) (flotilla_clock_off) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} leads nothing: its clock is off"
          description: "It differs from the median of all nodes by more than raft.clock_skew_max. Set it right."

      - alert: FlotillaRowsLost
        expr: |
          sum by (instance) (increase(flotilla_shard_rows_lost_total[1h])) > 0
            or sum by (instance) (flotilla_shard_rows_lost_total and on (instance) time() - process_start_time_seconds < 3600) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} replaces damaged rows by a snapshot"
          description: "The leaders of the shards send the snapshots. Replace a disk that damages data."

      - alert: FlotillaSyncsSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(flotilla_journal_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync (p99)"
          description: "Every write waits for the second fastest disk of three. A slow disk delays writes when another node is away."

      - alert: FlotillaPeersRefuse
        # A node that is refused tries again every second. Single refusals are those of nodes that were removed.
        expr: sum by (instance) (increase(flotilla_peer_rejected_handshakes_total[2m])) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} refuses nodes that want to connect"
          description: "Another cluster, another version, or a node with a new data directory. The log says which."

      - alert: FlotillaCheckpointsFail
        expr: |
          sum by (instance) (increase(flotilla_store_checkpoint_failures_total[15m])) > 0
            or sum by (instance) (flotilla_store_checkpoint_failures_total and on (instance) time() - process_start_time_seconds < 900) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} cannot write checkpoints"
          description: "The store's disk is full or failing. Memory and journal grow until checkpoints succeed."

      - alert: FlotillaCommandsRefused
        # The window is shorter than `for`: the refusals of a node in the second before its stop must not suffice.
        expr: |
          sum by (instance) (rate(flotilla_resp_errors_total{kind=~"busy|try_again|disk_full|internal"}[1m]))
            > 0.01 * sum by (instance) (rate(flotilla_resp_commands_total[1m]))
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} commands a second"
          description: "More than one in a hundred valid commands failed for a reason on the side of the cluster. flotilla_resp_errors_total has the kinds."

      - alert: FlotillaWritesStalled
        expr: sum by (instance) (rate(flotilla_shard_writes_stalled_seconds_total[5m])) > 0.05
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "writes on {{ $labels.instance }} wait {{ $value | humanizePercentage }} of the time"
          description: "They go at the speed of the store: more is written than the disk or the processor can follow."

      - alert: FlotillaConnectionsRefused
        expr: |
          sum by (instance) (increase(flotilla_resp_connections_refused_total[15m])) > 0
            or sum by (instance) (flotilla_resp_connections_refused_total and on (instance) time() - process_start_time_seconds < 900) > 0
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} refuses clients"
          description: "More clients than limits.connections_max."

      - alert: FlotillaInsecure
        expr: max by (instance) (flotilla_insecure) == 1
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} listens beyond loopback without protection"
          description: "It runs with --insecure: anyone who reaches its ports can read and change all data."

      - alert: FlotillaCertificateEnds
        # Also for its intermediates and its authority.
        expr: (min by (instance) (flotilla_certificate_expiry_seconds) > 0) - time() < 14 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "the certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "Clients will refuse it then, and other nodes a month later. `flotilla status` says whether to renew it, an intermediate or the authority."

      - alert: FlotillaBackupOld
        # A day and a half: for backups that are made once a day.
        expr: time() - (cluster:flotilla_backup_timestamp_seconds:max > 0) > 1.5 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "the last backup of {{ $labels.cluster }} is {{ $value | humanizeDuration }} old"
          description: "What was written since would be lost with the cluster. Run `flotilla backup create`, and see why its schedule did not."

      - alert: FlotillaBackupMissing
        expr: cluster:flotilla_backup_timestamp_seconds:max == 0
        for: 3d
        labels:
          severity: ticket
        annotations:
          summary: "no backup of {{ $labels.cluster }} is known"
          description: "All data would be lost with the cluster. Schedule `flotilla backup create`, or see why its schedule has never worked."

      - alert: FlotillaKeysClosed
        expr: max by (instance) (flotilla_shards_restoring) > 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "keys on {{ $labels.instance }} are closed for a restore"
          description: "Requests for them are refused, and backups. If no restore is running, repeat it, or end it with `flotilla backup restore --cancel`."

      - alert: FlotillaKeysLocked
        expr: max by (instance) (flotilla_shards_oldest_lock_age_seconds) > 60
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "keys on {{ $labels.instance }} have been locked for {{ $value | humanizeDuration }}"
          description: "Requests for them fail, and backups. Their transaction needs a shard that cannot serve: `flotilla status` names it."

      - alert: FlotillaVersionsDiffer
        expr: count by (cluster) (count by (cluster, version) (flotilla_build_info)) > 1
        for: 4h
        labels:
          severity: ticket
        annotations:
          summary: "nodes of {{ $labels.cluster }} run different versions"
          description: "Fine during an upgrade, not for hours."

      - alert: FlotillaFileDescriptors
        expr: process_open_fds{job="flotilla"} / process_max_fds{job="flotilla"} > 0.8
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has used 80 % of its file descriptors"
          description: "Raise LimitNOFILE, or lower limits.connections_max."
