# Prometheus for the cluster of docs/operating/deploying.md. docs/operating/monitoring.md says how to make the token.
# Paths are relative to this file.
global:
    scrape_interval: 15s
    evaluation_interval: 15s
rule_files: [rules.yaml]
scrape_configs:
    # All nodes and proxies, with their HTTP ports.
    - job_name: tako
      static_configs:
          - targets: [n1.internal:5711, n2.internal:5711, n3.internal:5711]
      scheme: https
      authorization: {credentials_file: prometheus.token}
      tls_config: {ca_file: tls/ca.pem}
    - job_name: tako-coordinators
      static_configs:
          - targets: [c1.internal:4710]
      scheme: https
      tls_config: {ca_file: tls/ca.pem, cert_file: tls/cert.pem, key_file: tls/key.pem}
