# The Prometheus of configs/prometheus. Leave this file out if Grafana has one already.
apiVersion: 1

datasources:
  - name: Prometheus
    type: prometheus
    access: proxy
    url: http://127.0.0.1:9090
    jsonData:
      # The scrape interval, from which Grafana derives the windows of rate().
      timeInterval: 15s
