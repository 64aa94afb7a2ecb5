# An example for three nodes. Check it with: promtool check config prometheus.yml
global:
  scrape_interval: 15s
rule_files:
  - chronik.rules.yml
  - workers.rules.yml
scrape_configs:
  - job_name: chronik
    static_configs:
      - targets: ["node1:8080", "node2:8080", "node3:8080"]
