# An example for three nodes. Check it with: promtool check config prometheus.yml
global:
  scrape_interval: 15s
rule_files:
  - chronik.rules.yml
  - workers.rules.yml
scrape_configs:
  - job_name: chronik
    # With several workers: set workers.api_host = "0.0.0.0", and scrape port 9000 instead. Port 8080 shows only the first worker.
    static_configs:
      - targets: ["node1:8080", "node2:8080", "node3:8080"]
