# promtool test rules metrics/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: evtlog_components{instance="a",state="failed"}
        values: 0 0 1+0x10
      - series: evtlog_group_oldest_pending_age_seconds{stream="cm/feed",group="notify"}
        values: 0+120x20
      - series: evtlog_history_failing{instance="a",stream="cm/feed"}
        values: 1+0x20
    alert_rule_test:
      - eval_time: 16m
        alertname: EvtlogHistoryFailing
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/feed}
            exp_annotations:
              summary: "cm/feed cannot be uploaded or expired"
              description: "The archive's disk grows meanwhile. The log and evtlog doctor with --bucket say why."
      - {eval_time: 1m, alertname: EvtlogComponentDown}
      - eval_time: 4m
        alertname: EvtlogComponentDown
        exp_alerts:
          - exp_labels: {severity: page, instance: a, state: failed}
            exp_annotations:
              summary: "A component of evtlog has given up"
              description: "a has 1 components in state failed. Health() and the log say why. Restart the program once the cause is gone."
      - eval_time: 12m
        alertname: EvtlogGroupBehind
        exp_alerts:
          - exp_labels: {severity: ticket, stream: cm/feed, group: notify}
            exp_annotations:
              summary: "Group notify is 24m 0s behind cm/feed"
              description: "evtlog group info shows which member holds the oldest record."
