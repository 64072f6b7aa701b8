# Scrapes every node of one cluster. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: tidegate
    scheme: https
    tls_config:
      ca_file: node-ca.pem
    authorization:
      # tidegate token create prometheus --role monitor --file tokens.yaml > prometheus.token
      credentials_file: prometheus.token
    static_configs:
      - targets: ["node-1:7480", "node-2:7480", "node-3:7480"]
