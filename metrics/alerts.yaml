# Alert rules for Prometheus. Load them with rule_files, and adjust the thresholds to your
# service level objectives. The rules work with any job name.
groups:
  - name: evtlog
    rules:
      # Fires if a known target is down, if a job has lost all its targets (as on Kubernetes),
      # or if no evtlog process is scraped at all.
      - alert: EvtlogServerDown
        expr: |
          (up == 0 and on (job, instance) last_over_time(evtlog_components[1d]))
          or on (job) (group by (job) (last_over_time(evtlog_components[1d])) unless group by (job) (evtlog_components))
          or on () absent(evtlog_components)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "An evtlog process is down"
          description: "Prometheus cannot scrape the process, so its other alerts cannot fire. Check that the process is running, and read its log."
      - alert: EvtlogRedisDown
        expr: evtlog_tier_up{tier="redis"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach Redis"
          description: "Appends, reads and consumers are blocked. Check the log, and run evtlog doctor."
      - alert: EvtlogArchiveDown
        expr: evtlog_tier_up{tier="archive"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the archive"
          description: "Records accumulate in Redis, trimmed records cannot be read, and streams with commit durability are blocked. Run evtlog archive status."
      - alert: EvtlogBucketDown
        expr: evtlog_tier_up{tier="bucket"} == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the bucket"
          description: "Old records cannot be read or erased, and the archive keeps growing. Check the log, and run evtlog doctor."
      - alert: EvtlogDiskNearlyFull
        expr: evtlog_disk_free_bytes / evtlog_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The {{ $labels.disk }} disk on {{ $labels.instance }} has only {{ $value | humanizePercentage }} free space"
          description: "A full disk stops archiving and blocks appends that wait for the archive. Free some space or enlarge the disk."
      - alert: EvtlogGroupStuck
        expr: max by (job, stream, group) (evtlog_group_stuck_seconds) > 600
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Group {{ $labels.group }} has been stuck on one record of {{ $labels.stream }} for {{ $value | humanizeDuration }}"
          description: "The handler is failing or hanging, or no consumer is running. Run evtlog doctor to find the record."
      - alert: EvtlogRequestsFail
        expr: |
          sum by (job, instance) (rate(evtlog_http_requests_total{code=~"5.."}[5m]))
          / sum by (job, instance) (rate(evtlog_http_requests_total[5m])) > 0.1
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the HTTP requests to {{ $labels.instance }} are failing"
          description: "The server is responding with 5xx status codes. Check its log for the cause."
      - alert: EvtlogComponentDown
        expr: evtlog_components{state=~"failed|stopped"} > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "An evtlog component is no longer running"
          description: "Components in state {{ $labels.state }} on {{ $labels.instance }}: {{ $value }}. Find the cause in the log, fix it, and restart the process."
      - alert: EvtlogDegraded
        expr: evtlog_components{state="degraded"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "An evtlog component on {{ $labels.instance }} is degraded"
          description: "Common causes are an unavailable storage tier and a paused group. Check the log or the Components page of the console."
      - alert: EvtlogRecoveryStuck
        expr: max by (job, stream) (evtlog_stream_recovering) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Stream {{ $labels.stream }} is waiting for recovery"
          description: "Reads, consumers and atomic appends are blocked until Redis has been compared with the archive. Run evtlog doctor to see what the stream is waiting for."
      - alert: EvtlogAppendsFail
        expr: rate(evtlog_publish_errors_total[2m]) > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "Appends to {{ $labels.stream }} are failing"
          description: "{{ $value }} appends per second are failing with the reason {{ $labels.reason }}. Check the log, and run evtlog doctor."
      # Rare events need gauges, because increase() misses an event before a process's first scrape.
      - alert: EvtlogRecordsLost
        expr: time() - max_over_time(evtlog_last_loss_timestamp_seconds[10m]) < 600
        labels: {severity: page}
        annotations:
          summary: "Records of {{ $labels.stream }} may have been lost"
          description: "Check the log for the ID range and the cause. See docs/concepts/guarantees.md for the settings that prevent loss."
      - alert: EvtlogGroupBehind
        expr: evtlog_group_oldest_pending_age_seconds > 600 unless evtlog_group_paused == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind on {{ $labels.stream }}"
          description: "Run evtlog group info to check the group's consumers. If they are healthy but slow, add workers."
      - alert: EvtlogDeadLetters
        expr: max by (job, stream) (evtlog_dead_letters_open) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Stream {{ $labels.stream }} has open dead letters"
          description: "Run evtlog dead list to see the errors. Fix the cause, and then run evtlog dead retry."
      - alert: EvtlogEntitiesBlocked
        expr: max by (stream) (evtlog_entities_blocked) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "Entities of {{ $labels.stream }} are blocked"
          description: "A command does not return, so its key rejects all calls. Find the key in the log, fix the command, and restart the process."
      - alert: EvtlogDeadlinesOverdue
        expr: max by (stream) (evtlog_entity_deadlines_overdue) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "Deadlines of {{ $labels.stream }} are overdue"
          description: "Entities are failing or cannot be woken fast enough. Check the log or the Components page of the console."
      - alert: EvtlogNotArchived
        expr: evtlog_archive_watermark_age_seconds > 300
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Archiving of {{ $labels.stream }} is {{ $value | humanizeDuration }} behind"
          description: "Unarchived records cannot be trimmed, so Redis memory usage is growing. Check that the archive is available and has free disk space."
      - alert: EvtlogHistoryFailing
        expr: max by (stream) (evtlog_history_failing) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Uploading or expiring the records of {{ $labels.stream }} is failing"
          description: "The archive keeps growing until this is fixed. Check the log, and run evtlog doctor with --bucket."
      - alert: EvtlogRedisSettings
        expr: evtlog_redis_warnings > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A Redis setting could cause data loss"
          description: "Run evtlog doctor to see which setting to change."
  - name: evtlog-archive-nodes
    rules:
      # The second term makes the alert fire even when all nodes are down.
      - alert: EvtlogArchiveWithoutLeader
        expr: (sum by (job) (evtlog_raft_is_leader) or 0 * group by (job) (last_over_time(evtlog_raft_is_leader[1d]))) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The archive cluster has no leader"
          description: "Archiving is suspended until a majority of the nodes can reach each other. Run evtlog archive status."
      - alert: EvtlogArchiveNodeMissing
        expr: evtlog_raft_peer_up == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Archive node {{ $labels.member }} is not responding"
          description: "The cluster is still available, but may not survive another failure. Restart or replace the node."
      - alert: EvtlogArchiveCertificateExpires
        expr: evtlog_archive_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the certificate file. The node loads the new certificate without a restart."
