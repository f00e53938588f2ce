# Loads the dashboards into a folder of Grafana: docs/operate/monitoring.md#dashboards
apiVersion: 1

providers:
  - name: flotilla
    folder: Flotilla
    type: file
    options:
      path: /var/lib/grafana/dashboards/flotilla
