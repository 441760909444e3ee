# Scrapes a mesh with TLS and tokens. Substitute your gateways' addresses, and create the files in /etc/taskmesh with:
#
#   taskmesh certs client prometheus
#   taskmesh tokens add prometheus --role monitor --to prometheus.token
#
# Certificates contain no pod IP, so server_name selects a name that they do contain: node.<mesh> or gateway.<mesh>.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - taskmesh.rules.yml

scrape_configs:
  - job_name: taskmesh
    tls_config:
      server_name: node.taskmesh
      ca_file: /etc/taskmesh/ca.crt
      cert_file: /etc/taskmesh/client-prometheus.crt
      key_file: /etc/taskmesh/client-prometheus.key
    http_sd_configs:
      - url: https://10.0.0.1:5000/metrics/targets
        refresh_interval: 10s
        authorization: &token
          type: Bearer # Prometheus 2.42 does not apply this default in http_sd_configs.
          credentials_file: /etc/taskmesh/prometheus.token
        tls_config: &gateway
          server_name: gateway.taskmesh
          ca_file: /etc/taskmesh/ca.crt
          cert_file: /etc/taskmesh/client-prometheus.crt
          key_file: /etc/taskmesh/client-prometheus.key

  - job_name: taskmesh-gateway
    scheme: https
    authorization: *token
    tls_config: *gateway
    static_configs:
      - targets: ["10.0.0.1:5000", "10.0.0.2:5000", "10.0.0.3:5000"]
