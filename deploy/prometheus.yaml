# Prometheus configuration for compose.yaml. To receive alerts, add your Alertmanager under "alerting".
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [/etc/prometheus/alerts.yaml]
scrape_configs:
  - job_name: evtlog-serve
    static_configs:
      - targets: ["serve:4438"]
  - job_name: evtlog-archive
    static_configs:
      - targets: ["archive-a:7461", "archive-b:7461", "archive-c:7461"]
