# The Prometheus agent beside each coordinator and worker.
global:
  scrape_interval: 10s
  external_labels: {namespace: "${NAMESPACE}", pod: "${POD}"}
scrape_configs:
  - job_name: sheaf
    static_configs: [{targets: ["127.0.0.1:9433"]}]
remote_write:
  # A Prometheus with --web.enable-remote-write-receiver, or whatever else takes remote writes.
  - url: http://prometheus.monitoring.svc:9090/api/v1/write
    # Or every instance would be called 127.0.0.1:9433.
    write_relabel_configs: [{source_labels: [pod], target_label: instance}]
