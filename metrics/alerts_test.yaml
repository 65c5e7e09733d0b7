# promtool test rules metrics/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  # Both events precede the first scrape. After 20 minutes the process restarts, and reports another loss.
  - interval: 1m
    input_series:
      - series: evtlog_dead_lettered_total{stream="t/new",group="g"}
        values: 3+0x40
      - series: evtlog_dead_letters_open{stream="t/new"}
        values: 3+0x30 0+0x10
      - series: evtlog_lost_ranges_total{stream="t/new"}
        values: _ 1+0x40
      - series: evtlog_last_loss_timestamp_seconds{stream="t/new"}
        values: _ 30+0x19 1230+0x20
    alert_rule_test:
      - eval_time: 30m
        alertname: EvtlogDeadLetters
        exp_alerts:
          - exp_labels: {severity: ticket, stream: t/new}
            exp_annotations:
              summary: "Stream t/new has open dead letters"
              description: "Run evtlog dead list to see the errors. Fix the cause, and then run evtlog dead retry."
      - {eval_time: 32m, alertname: EvtlogDeadLetters}
      - eval_time: 2m
        alertname: EvtlogRecordsLost
        exp_alerts: &lost
          - exp_labels: {severity: page, stream: t/new}
            exp_annotations:
              summary: "Records of t/new may have been lost"
              description: "Check the log for the ID range and the cause. See docs/concepts/guarantees.md for the settings that prevent loss."
      - {eval_time: 15m, alertname: EvtlogRecordsLost}
      - {eval_time: 22m, alertname: EvtlogRecordsLost, exp_alerts: *lost}
  - interval: 1m
    input_series:
      - series: evtlog_components{instance="a",state="failed"}
        values: 0 0 1+0x10
      - series: evtlog_group_oldest_pending_age_seconds{stream="cm/feed",group="notify"}
        values: 0+120x20
      - series: evtlog_history_failing{instance="a",stream="cm/feed"}
        values: 1+0x20
      - series: evtlog_stream_recovering{instance="a",stream="cm/feed"}
        values: 1 0 1+0x10
    alert_rule_test:
      - {eval_time: 3m, alertname: EvtlogRecoveryStuck}
      - eval_time: 5m
        alertname: EvtlogRecoveryStuck
        exp_alerts:
          - exp_labels: {severity: page, stream: cm/feed}
            exp_annotations:
              summary: "Stream cm/feed is waiting for recovery"
              description: "Reads, consumers and atomic appends are blocked until Redis has been compared with the archive. Run evtlog doctor to see what the stream is waiting for."
      - eval_time: 16m
        alertname: EvtlogHistoryFailing
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/feed}
            exp_annotations:
              summary: "Uploading or expiring the records of cm/feed is failing"
              description: "The archive keeps growing until this is fixed. Check the log, and run evtlog doctor with --bucket."
      - {eval_time: 1m, alertname: EvtlogComponentDown}
      - eval_time: 4m
        alertname: EvtlogComponentDown
        exp_alerts:
          - exp_labels: {severity: page, instance: a, state: failed}
            exp_annotations:
              summary: "An evtlog component is no longer running"
              description: "Components in state failed on a: 1. Find the cause in the log, fix it, and restart the process."
      - eval_time: 12m
        alertname: EvtlogGroupBehind
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/feed, group: notify}
            exp_annotations:
              summary: "Group notify is 24m 0s behind on cm/feed"
              description: "Run evtlog group info to check the group's consumers. If they are healthy but slow, add workers."
  # On Kubernetes a target disappears with its pod. A pod that is replaced pages no one.
  - interval: 1m
    input_series:
      - series: evtlog_components{job="serve",instance="old",state="ready"}
        values: 9 9 stale
      - series: evtlog_components{job="serve",instance="new",state="ready"}
        values: _ _ 9+0x7 stale
      - series: evtlog_components{job="game",instance="g",state="ready"}
        values: 9+0x20
      - series: up{job="unrelated",instance="u"}
        values: 0+0x20
    alert_rule_test:
      - {eval_time: 9m, alertname: EvtlogServerDown}
      - eval_time: 13m
        alertname: EvtlogServerDown
        exp_alerts:
          - exp_labels: {severity: page, job: serve}
            exp_annotations:
              summary: "An evtlog process is down"
              description: "Prometheus cannot scrape the process, so its other alerts cannot fire. Check that the process is running, and read its log."
  - interval: 1m
    input_series:
      - series: evtlog_disk_size_bytes{instance="a",disk="archive"}
        values: 100+0x20
      - series: evtlog_disk_free_bytes{instance="a",disk="archive"}
        values: 50+0x9 5+0x10
      - series: evtlog_http_requests_total{instance="a",code="204"}
        values: 0+60x20
      - series: evtlog_http_requests_total{instance="a",code="503"}
        values: 0+60x20
      - series: evtlog_publish_errors_total{instance="a",stream="cm/feed",reason="uncertain"}
        values: 0 0 1+0x18
    alert_rule_test:
      - {eval_time: 5m, alertname: EvtlogAppendsFail} # one failure pages no one
      - {eval_time: 9m, alertname: EvtlogDiskNearlyFull}
      - eval_time: 16m
        alertname: EvtlogDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: page, instance: a, disk: archive}
            exp_annotations:
              summary: "The archive disk on a has only 5% free space"
              description: "A full disk stops archiving and blocks appends that wait for the archive. Free some space or enlarge the disk."
      - eval_time: 16m
        alertname: EvtlogRequestsFail
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: "50% of the HTTP requests to a are failing"
              description: "The server is responding with 5xx status codes. Check its log for the cause."
  - interval: 1m
    input_series:
      - series: evtlog_entities_blocked{instance="a",stream="cm/rounds"}
        values: 0 1 0 1+0x5
    alert_rule_test:
      - {eval_time: 4m, alertname: EvtlogEntitiesBlocked}
      - eval_time: 6m
        alertname: EvtlogEntitiesBlocked
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/rounds}
            exp_annotations:
              summary: "Entities of cm/rounds are blocked"
              description: "A command does not return, so its key rejects all calls. Find the key in the log, fix the command, and restart the process."
  - interval: 1m
    input_series:
      - series: evtlog_entity_deadlines_overdue{instance="a",stream="cm/rounds"}
        values: 0 1 0 1+0x5
    alert_rule_test:
      - {eval_time: 4m, alertname: EvtlogDeadlinesOverdue}
      - eval_time: 6m
        alertname: EvtlogDeadlinesOverdue
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/rounds}
            exp_annotations:
              summary: "Deadlines of cm/rounds are overdue"
              description: "Entities are failing or cannot be woken fast enough. Check the log or the Components page of the console."
