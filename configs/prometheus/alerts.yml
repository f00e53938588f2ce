# Alert rules. Severity `page`: data or service is at risk now; `ticket`: within the week.
#
#   promtool check rules configs/prometheus/alerts.yml
#   promtool test rules configs/prometheus/*-test.yml
#
# docs/operate/runbook.md#alerts says what to do about each alert. `flotilla-bench alerts` tests the rules at a higher
# speed, and treats every multiple of 60 in an expression as seconds (docs/operate/monitoring.md#how-they-are-checked).
#
# increase() ignores what a counter has at its first scrape, such as damage that was found while the node started. So
# alerts about single events also match counters above 0 of processes that started within the same period.
# Alerts about states fire for as long as the state lasts, also if it was there at the first scrape.
#
# Without `honor_labels`, a target's label `zone` renames that of a metric to `exported_zone`. label_replace() undoes it.

groups:
  - name: flotilla
    rules:
      - record: cluster:flotilla_backup_timestamp_seconds:max
        # Nodes forget their last backup when they restart. This rule reads its own series, and so remembers it for as long
        # as the cluster is scraped. It drops times in the future, which would silence the alert.
        expr: |
          max by (cluster) (
            last_over_time(flotilla_backup_timestamp_seconds[1w]) < time() + 600
              or last_over_time(cluster:flotilla_backup_timestamp_seconds:max[1w]) < time() + 600
          ) and on (cluster) max_over_time(flotilla_backup_timestamp_seconds[1w])

      - record: cluster:flotilla_peers_unlinked:undiscovered
        # Service discovery drops a lost node, so its `up` ends instead of becoming 0. This counts the members that are no
        # targets, while some node misses a peer: a node that was removed, or has only just joined, is not lost.
        expr: |
          clamp_min(
            max by (cluster) (count by (cluster, instance) (flotilla_member_format{job="flotilla"}))
              - count by (cluster) (up{job="flotilla"}), 0
          ) * (max by (cluster) (flotilla_peers_unlinked) > bool 0)

      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0 or cluster:flotilla_peers_unlinked:undiscovered > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ with $labels.instance }}{{ . }} does not answer{{ else }}a node of {{ $labels.cluster }} has vanished from the targets{{ end }}"
          description: "The cluster serves while a majority of its nodes runs. Find the cause before another node fails."

      - alert: FlotillaMajorityDown
        # The last line remembers a cluster for a week after its last target has vanished.
        expr: |
          count by (cluster) (up{job="flotilla"} == 0) >= count by (cluster) (up{job="flotilla"}) / 2
            or sum by (cluster) (1 - up{job="flotilla"}) + cluster:flotilla_peers_unlinked:undiscovered >= sum by (cluster) (up{job="flotilla"})
            or (count by (cluster) (last_over_time(up{job="flotilla"}[1w])) unless on (cluster) up{job="flotilla"})
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "half or more of the nodes of {{ $labels.cluster }} do not answer"
          description: "Shards without a quorum are unavailable until their nodes return."

      - alert: FlotillaNoLossSurvived
        # Applies to clusters that have three nodes or more, or tolerated a failure in the last week, unless copies is 1.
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
          description: "For half an hour, one more failure would have cost some shard its quorum. `flotilla status` says what is missing. Stop no node."

      - alert: FlotillaZoneDown
        expr: max by (cluster, zone) (label_replace(flotilla_zone_up, "zone", "$1", "exported_zone", "(.+)")) == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "zone {{ $labels.zone }} of {{ $labels.cluster }} is down"
          description: "The other zones reach none of its nodes. `flotilla status` says whether all shards are available. Stop no node."

      - alert: FlotillaZoneLossNotSurvived
        # Suppressed while a zone is down, since the other zones are then needed anyway. `for` leaves time for replicas to move.
        expr: |
          min by (cluster, zone) (label_replace(flotilla_zone_loss_survived, "zone", "$1", "exported_zone", "(.+)")) == 0
            unless on (cluster) max by (cluster, zone) (label_replace(flotilla_zone_up, "zone", "$1", "exported_zone", "(.+)")) == 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.cluster }} does not survive the loss of zone {{ $labels.zone }}"
          description: "Some shards, or the meta group, have no quorum without this zone. `flotilla status` says what to do."

      - alert: FlotillaMovesStuck
        expr: |
          max by (cluster) (flotilla_replicas_to_move) > 0
            unless max by (cluster) (changes(flotilla_replicas_to_move[10m])) > 0
        for: 20m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.cluster }} wait to be moved"
          description: "No replica has moved for half an hour, so a join, drain or replacement is stuck. `flotilla node list` says what it waits for."

      - alert: FlotillaRestarts
        expr: changes(process_start_time_seconds{job="flotilla"}[15m]) > 3
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} was restarted {{ $value }} times within a quarter of an hour"
          description: "The node is crash-looping; the end of its log says why. While it restarts, it adds no fault tolerance."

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
          summary: "{{ $labels.instance }} lost journal records of {{ $value }} replicas"
          description: "These replicas no longer vote or acknowledge; their shards have one replica fewer. The disk or its file system damaged the journal."

      - alert: FlotillaLeaderChanges
        # A rolling restart changes each leader about four times, but does not last for half an hour.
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
          summary: "{{ $value }} replicas on {{ $labels.instance }} have an apply backlog"
          description: "For ten minutes, more than 10,000 committed entries have been waiting to be applied."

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
          summary: "{{ $labels.instance }} has no two-way connection to {{ $value }} nodes"
          description: "`flotilla status` says which nodes, and why. A node that a leader cannot connect to gets no entries from it."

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

      - alert: FlotillaDamageUnrepaired
        expr: max by (instance) (flotilla_shards_unrepairable) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has damage that no other replica can repair"
          description: "Some keys cannot be read, and backups fail. `flotilla status` names the shard and the remedy."

      - alert: FlotillaJournalCorruption
        expr: |
          sum by (instance) (increase(flotilla_journal_corrupt_records_total[1h])) > 0
            or sum by (instance) (flotilla_journal_corrupt_records_total and on (instance) time() - process_start_time_seconds < 3600) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} found damaged journal records"
          description: "The disk lost or changed synced records. Replicas that cannot prove that their log is whole become suspect; `flotilla status` names them."

      - alert: FlotillaReplicasDiffer
        expr: max by (cluster) (flotilla_verify_differences) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "replicas in {{ $labels.cluster }} have different rows"
          description: "Clients may read other values after a leader change. `flotilla status` names the shard and the keys, and says why no replica was rebuilt."

      - alert: FlotillaReplicaRebuilt
        expr: max by (cluster) (flotilla_verify_rebuilt_replicas) > 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "a replica in {{ $labels.cluster }} had other rows than its majority, and was rebuilt"
          description: "`flotilla status` names the node, the keys, and the file with its former rows. Check that machine."

      - alert: FlotillaReplicasUncompared
        expr: max by (cluster) (flotilla_verify_uncompared_shards) > 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "the periodic comparison in {{ $labels.cluster }} has left out {{ $value }} shards"
          description: "A replica or a leader was away. Run `flotilla verify` when all nodes are up."

      - alert: FlotillaJournalFull
        expr: max by (instance) (flotilla_journal_full) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its journal"
          description: "Pending writes wait for space, and new data is refused. Free space on the disk of its data directory; no restart is needed."

      - alert: FlotillaFilesLost
        expr: max by (instance) (flotilla_disk_files_lost) > 0
        labels:
          severity: page
        annotations:
          summary: "files of {{ $labels.instance }} were deleted or replaced"
          description: "It stores no more writes, and may lose its data when it stops. Make a backup before any restart."

      - alert: FlotillaDiskFull
        expr: max by (instance) (flotilla_disk_full) > 0
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} refuses new data: its disk is full"
          description: "Reads work, and deletes unless a snapshot holds their space. Free space on the disk of its data directory; no restart is needed."

      - alert: FlotillaDiskFilling
        # No trend in a node's first hour: the data that it receives on joining would look like steady growth.
        expr: |
          min by (instance) (flotilla_disk_free_bytes / flotilla_disk_size_bytes) < 0.1
            or min by (instance) (flotilla_disk_free_bytes / flotilla_disk_size_bytes < 0.4
              and predict_linear(flotilla_disk_free_bytes[6h], 86400) < 0 and flotilla_disk_free_bytes offset 1h)
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "the disk of {{ $labels.instance }} is filling up: {{ $value | humanizePercentage }} free"
          description: "Less than 10 % is free, or the disk will be full within a day at this rate. The node rejects new data when only storage.disk_reserve is left."

      - alert: FlotillaDiskFullSoon
        # FlotillaDiskFilling looks at six hours, and notices a sudden load late. This metric remembers a short
        # load for a quarter of an hour, so `for` is longer.
        expr: min by (instance) (flotilla_disk_full_in_seconds) < 2 * 3600
        for: 20m
        labels:
          severity: page
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}"
          description: "It has been filling at this rate for twenty minutes. Find the writer, or add space."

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
          summary: "{{ $labels.instance }} cannot lead because of clock skew"
          description: "Its clock differs from the median of all nodes by more than raft.clock_skew_max. Check NTP."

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
          summary: "fsync on {{ $labels.instance }} takes {{ $value | humanizeDuration }} (p99)"
          description: "Writes wait for the second fastest of three disks, so this disk delays them whenever another node is down."

      - alert: FlotillaPeersRefuse
        # A node that is refused tries again every second. Isolated refusals come from removed nodes.
        expr: sum by (instance) (increase(flotilla_peer_rejected_handshakes_total[2m])) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} rejects peer handshakes"
          description: "The peer belongs to another cluster, runs an incompatible release, or has a new data directory. The log says which."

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
        # The window is shorter than `for`: the refusals during a graceful shutdown must not trigger the alert.
        expr: |
          sum by (instance) (rate(flotilla_resp_errors_total{kind=~"busy|try_again|disk_full|internal"}[1m]))
            > 0.01 * sum by (instance) (rate(flotilla_resp_commands_total[1m]))
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} commands a second"
          description: "More than 1 % of valid commands failed with a server-side error. flotilla_resp_errors_total has the kinds."

      - alert: FlotillaWritesStalled
        expr: sum by (instance) (rate(flotilla_shard_writes_stalled_seconds_total[5m])) > 0.05
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "writes on {{ $labels.instance }} are stalled {{ $value | humanizePercentage }} of the time"
          description: "Writes are throttled because checkpoints cannot keep up: the disk or the CPU is too slow for the write rate."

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
        # The metric also covers the intermediates and the CA.
        expr: (min by (instance) (flotilla_certificate_expiry_seconds) > 0) - time() < 14 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Clients will reject it then, and other nodes 30 days later. `flotilla status` says whether the certificate, an intermediate or the CA expires."

      - alert: FlotillaBackupOld
        # A day and a half: for backups that are made once a day.
        expr: time() - (cluster:flotilla_backup_timestamp_seconds:max > 0) > 1.5 * 86400
        labels:
          severity: ticket
        annotations:
          summary: "the last backup of {{ $labels.cluster }} is {{ $value | humanizeDuration }} old"
          description: "Losing the cluster would lose all writes since then. Run `flotilla backup create`, and check the backup job."

      - alert: FlotillaBackupMissing
        expr: cluster:flotilla_backup_timestamp_seconds:max == 0
        for: 3d
        labels:
          severity: ticket
        annotations:
          summary: "no backup of {{ $labels.cluster }} is known"
          description: "Losing the cluster would lose all data. Schedule `flotilla backup create`, or find out why the job has never succeeded."

      - alert: FlotillaKeysClosed
        expr: max by (instance) (flotilla_shards_restoring) > 0
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: "keys on {{ $labels.instance }} are closed for a restore"
          description: "Requests for these keys are refused, and so are backups. If no restore is running, repeat it, or end it with `flotilla backup restore --cancel`."

      - alert: FlotillaKeysLocked
        expr: max by (instance) (flotilla_shards_oldest_lock_age_seconds) > 60
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "keys on {{ $labels.instance }} have been locked for {{ $value | humanizeDuration }}"
          description: "Requests for these keys fail, and so do backups. Their transaction needs an unavailable shard, which `flotilla status` names."

      - alert: FlotillaVersionsDiffer
        expr: count by (cluster) (count by (cluster, version) (label_replace(flotilla_build_info, "version", "$1", "exported_version", "(.+)"))) > 1
        for: 4h
        labels:
          severity: ticket
        annotations:
          summary: "nodes of {{ $labels.cluster }} run different versions"
          description: "A rolling upgrade has been incomplete for four hours. Upgrade the remaining nodes."

      - alert: FlotillaFileDescriptors
        expr: process_open_fds{job="flotilla"} / process_max_fds{job="flotilla"} > 0.8
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} has used 80 % of its file descriptors"
          description: "Raise LimitNOFILE, or lower limits.connections_max."

      - alert: FlotillaMachineStopped
        expr: max by (instance) (flotilla_machine_stopped_copies > 0 or increase(flotilla_machine_stops_total[10m]) > 0)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "a copy of a state machine on {{ $labels.instance }} has stopped"
          description: "It answers nothing until it is opened again. The program's log names the machine and the way out."

      - alert: FlotillaMachineLagging
        expr: max by (instance) (max_over_time(flotilla_machine_lag_seconds[2m]) > 30)
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "a copy of a state machine on {{ $labels.instance }} is far behind its log"
          description: "Its reads are stale or time out. Its code is too slow for the commands, or it cannot reach its shard."

      - alert: FlotillaMachineTrimsFail
        expr: max by (instance) (increase(flotilla_machine_trim_failures_total[3m]) > 0)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} cannot trim the log of a state machine"
          description: "The log grows, and new copies take ever longer. The program's log gives the reason."

      - alert: FlotillaLockWaitsLong
        expr: max by (instance) (rate(flotilla_lock_wait_seconds_sum[5m]) / rate(flotilla_lock_wait_seconds_count[5m]) > 10)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "callers on {{ $labels.instance }} wait long for their locks"
          description: "They wait over ten seconds on average. Hold locks more briefly, or divide them."

      - alert: FlotillaLocksLost
        expr: max by (instance) (increase(flotilla_locks_lost_total[10m]) > 2)
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} keeps losing locks that it holds"
          description: "Renewals fail or come too late. Look for pauses of the program, and choose a time to live that outlasts an election."
