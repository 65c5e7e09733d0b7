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
          summary: "A server of evtlog does not reply"
          description: "Prometheus gets no metrics from it, so no other alert can fire. See whether it runs, and read the end of its log."
      - alert: EvtlogRedisDown
        expr: evtlog_tier_up{tier="redis"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach Redis"
          description: "Appends, reads and groups have stopped. The log and evtlog doctor say why."
      - alert: EvtlogArchiveDown
        expr: evtlog_tier_up{tier="archive"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the archive"
          description: "New records are in Redis only, until it is full, and older ones cannot be read. Run evtlog archive status."
      - alert: EvtlogBucketDown
        expr: evtlog_tier_up{tier="bucket"} == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the bucket"
          description: "Old records cannot be read or erased, and the archive's disk grows. The log and evtlog doctor say why."
      - alert: EvtlogDiskNearlyFull
        expr: evtlog_disk_free_bytes / evtlog_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The disk of the {{ $labels.disk }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          description: "A full disk stops archiving, and any append that waits for the archive. Make room, or give the disk more."
      - alert: EvtlogGroupStuck
        expr: max by (job, stream, group) (evtlog_group_stuck_seconds) > 600
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Group {{ $labels.group }} has not finished one record of {{ $labels.stream }} for {{ $value | humanizeDuration }}"
          description: "Its handler fails or hangs, or the group has no consumer. evtlog doctor names the record."
      - alert: EvtlogRequestsFail
        expr: |
          sum by (job, instance) (rate(evtlog_http_requests_total{code=~"5.."}[5m]))
          / sum by (job, instance) (rate(evtlog_http_requests_total[5m])) > 0.1
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail"
          description: "The server's log says why."
      - alert: EvtlogComponentDown
        expr: evtlog_components{state=~"failed|stopped"} > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "A component of evtlog has given up"
          description: "{{ $labels.instance }} has {{ $value }} components in state {{ $labels.state }}. Health() and the log say why. Restart the program once the cause is gone."
      - alert: EvtlogDegraded
        expr: evtlog_components{state="degraded"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A component of evtlog works around a fault"
          description: "{{ $labels.instance }}: Redis or the archive has not replied for 5 minutes, or a group is paused."
      - alert: EvtlogAppendsFail
        expr: rate(evtlog_publish_errors_total[2m]) > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "Appends to {{ $labels.stream }} fail"
          description: "{{ $value }} appends a second are {{ $labels.reason }}."
      - alert: EvtlogRecordsLost
        expr: increase(evtlog_lost_ranges_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Records of {{ $labels.stream }} are lost"
          description: "The log names the range and the reason; docs/concepts/guarantees.md says which setting prevents it."
      - alert: EvtlogGroupBehind
        expr: evtlog_group_oldest_pending_age_seconds > 600 unless evtlog_group_paused == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind {{ $labels.stream }}"
          description: "evtlog group info shows which consumer holds the oldest record."
      - alert: EvtlogDeadLetters
        expr: increase(evtlog_dead_lettered_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Group {{ $labels.group }} gave up on records of {{ $labels.stream }}"
          description: "evtlog dead ls shows them with their reasons."
      - alert: EvtlogNotArchived
        expr: evtlog_archive_watermark_age_seconds > 300
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.stream }} has not been archived for {{ $value | humanizeDuration }}"
          description: "Redis keeps the records meanwhile, and its memory grows. See whether the archive replies."
      - alert: EvtlogHistoryFailing
        expr: max by (stream) (evtlog_history_failing) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.stream }} cannot be uploaded or expired"
          description: "The archive's disk grows meanwhile. The log and evtlog doctor with --bucket say why."
      - alert: EvtlogRedisSettings
        expr: evtlog_redis_warnings > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Redis has a setting that endangers the log"
          description: "evtlog doctor names the setting and the remedy."
  - name: evtlog-archive-nodes
    rules:
      # The second term makes the alert fire even when all nodes are down.
      - alert: EvtlogArchiveWithoutLeader
        expr: (sum by (job) (evtlog_raft_is_leader) or 0 * group by (job) (last_over_time(evtlog_raft_is_leader[1d]))) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The archive has no leader"
          description: "Nothing is archived until two of three nodes reach each other."
      - alert: EvtlogArchiveNodeMissing
        expr: evtlog_raft_peer_up == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Archive node {{ $labels.member }} does not reply"
          description: "The archive works on, but the next loss stops it."
      - alert: EvtlogArchiveCertificateExpires
        expr: evtlog_archive_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file; the node reads it again by itself."
