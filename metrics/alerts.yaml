# Alert rules for Prometheus. Load them with rule_files, and change the times and limits to
# what your consumers promise.
groups:
  - name: evtlog
    rules:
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
        expr: rate(evtlog_publish_errors_total[5m]) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Appends to {{ $labels.stream }} fail"
          description: "{{ $value }} appends a second are {{ $labels.reason }}."
      - alert: EvtlogRecordsLost
        expr: increase(evtlog_lost_ranges_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Records of {{ $labels.stream }} are lost"
          description: "The log names the range and the reason; docs/guarantees.md says which setting prevents it."
      - alert: EvtlogGroupBehind
        expr: evtlog_group_oldest_pending_age_seconds > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind {{ $labels.stream }}"
          description: "evtlog group info shows which member holds the oldest record."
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
      - alert: EvtlogArchiveWithoutLeader
        expr: sum(evtlog_raft_is_leader) == 0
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
