# Prometheus configuration for the nodes of a cluster, made for compose.yaml. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: pytasks
    # A user with the scope metrics:read.
    basic_auth:
      username: prometheus
      password_file: /run/secrets/prometheus_password

    # Every address of this name is a node. This works with Compose and with headless services in Kubernetes.
    dns_sd_configs:
      - names: [node]
        type: A
        port: 8080
        refresh_interval: 15s

    # Or list the nodes:
    # static_configs:
    #   - targets: [n1.example:8080, n2.example:8080, n3.example:8080]

    # Or read them from files, which Prometheus watches for changes:
    # file_sd_configs:
    #   - files: [/etc/prometheus/pytasks/*.yml]

    # If the nodes use HTTPS (--http-tls-cert):
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/ca.pem

# Where to send alerts:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: [alertmanager:9093]
