# The configuration of the Prometheus agent that runs as a sidecar of each coordinator and worker.
global:
  scrape_interval: 10s
  external_labels: {namespace: "${NAMESPACE}", pod: "${POD}"}
scrape_configs:
  - job_name: sheaf
    static_configs: [{targets: ["127.0.0.1:9433"]}]
remote_write:
  # A Prometheus server with --web.enable-remote-write-receiver, or any other remote write endpoint.
  - url: http://prometheus.monitoring.svc:9090/api/v1/write
    # Without this relabeling, every pod would have the instance label 127.0.0.1:9433.
    write_relabel_configs: [{source_labels: [pod], target_label: instance}]
