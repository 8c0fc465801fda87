# Scrapes the three servers that `ordain init d` describes, started with `--set metrics.port=9464`.
# On separate hosts, use the same port on each, and set `metrics.listen = "host"` in ordain.toml.
# For another cluster, add its targets with a label `cluster` of their own. Any scrape_interval up to 1m works.
global:
  scrape_interval: 1s
  evaluation_interval: 5s
rule_files:
  - alerts.yml
# If you run gateways, uncomment their job, and list their addresses.
scrape_configs:
  # - job_name: ordain-gateway
  #   static_configs:
  #     - targets: ["127.0.0.1:7080"]
  #       labels: {cluster: production}
  - job_name: ordain
    static_configs:
      - targets: ["127.0.0.1:9464", "127.0.0.1:9465", "127.0.0.1:9466"]
        labels: {cluster: production}
