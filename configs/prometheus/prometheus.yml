# A scrape configuration for the three sample nodes of configs/three-nodes.
#
#   promtool check config configs/prometheus/prometheus.yml
#   prometheus --config.file=configs/prometheus/prometheus.yml --storage.tsdb.path=./prometheus-data

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: flotilla
    # A metric keeps its own labels, such as `zone` or `kind`, if a target has one of the same name.
    honor_labels: true
    static_configs:
      - targets:
          - 127.0.0.1:7201
          - 127.0.0.1:7202
          - 127.0.0.1:7203
        labels:
          cluster: three-nodes
