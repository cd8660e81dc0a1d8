# What your Prometheus needs. Coordinators and workers are not scraped from here: their agents send (docs/operations/cloud.md).
rule_files: [rules.yaml]
scrape_configs:
  - job_name: sheaf-serve
    scheme: https
    authorization: {credentials_file: /etc/prometheus/sheaf-serve/token}
    # Pods are asked by address; this is the name in their certificate.
    tls_config: {ca_file: /etc/prometheus/sheaf-serve/ca.pem, server_name: sheaf-serve}
    dns_sd_configs: [{names: [sheaf-serve-pods.sheaf.svc.cluster.local], type: A, port: 8080}]
    relabel_configs: [{target_label: namespace, replacement: sheaf}]
