"""``ctl metrics``: the metrics of all components in one place, for users, Prometheus and Grafana."""
