# Scrapes a mesh with TLS and tokens, such as deploy/kubernetes/production. Create the files in /etc/taskmesh with:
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
      - url: https://gateway.taskmesh:443/metrics/targets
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
    # The Service reaches one gateway at a time. For complete HTTP metrics, list each gateway or use kubernetes_sd_configs.
    static_configs:
      - targets: ["gateway.taskmesh:443"]
