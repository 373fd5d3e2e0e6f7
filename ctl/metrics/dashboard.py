"""Builds a Grafana dashboard for the cluster's metrics. This module is pure (it does no I/O)."""

from typing import Any

SOURCE = {"type": "prometheus", "uid": "${source}"}
WIDTH, HEIGHT, COLUMNS = 8, 7, 3


def quantile(metric: str, by: str = "") -> str:
    """The query for the 99th percentile of a histogram."""
    labels = f"le, {by}" if by else "le"
    return f"histogram_quantile(0.99, sum by ({labels}) (rate({metric}_bucket[$__rate_interval])))"


def rate(metric: str, by: str) -> str:
    """Return the PromQL query for a counter's rate, summed by the labels ``by``."""
    return f"sum by ({by}) (rate({metric}[$__rate_interval]))"


PANELS = (
    ("Pods", "short", "sum by (phase) (knarr_pods)", "{{phase}}"),
    ("Nodes", "short", "sum by (ready) (knarr_nodes)", "ready: {{ready}}"),
    ("Requests to the API", "reqps", rate("apiserver_request_total", "verb"), "{{verb}}"),
    ("Refused and failed requests", "reqps", rate('apiserver_request_total{code=~"4..|5.."}', "code"), "{{code}}"),
    ("Request latency, p99", "s", quantile("apiserver_request_duration_seconds", "verb"), "{{verb}}"),
    ("Pods scheduled", "ops", rate("scheduler_schedule_attempts_total", "result"), "{{result}}"),
    ("Scheduling latency, p99", "s", quantile("scheduler_scheduling_algorithm_duration_seconds"), "decision"),
    ("Controller work queue depth", "short", "sum by (name) (workqueue_depth)", "{{name}}"),
    ("Store fsync latency, p99", "s", quantile("etcd_disk_wal_fsync_duration_seconds"), "fsync"),
    ("Size of the store", "bytes", "etcd_mvcc_db_total_size_in_bytes", "{{instance}}"),
    ("Containers started", "ops", rate("containerd_cri_container_start_seconds_count", "instance"), "{{instance}}"),
    ("Container start latency, p99", "s", quantile("containerd_cri_container_start_seconds"), "start"),
    ("Requests to the registry", "reqps", rate("registry_http_requests_total", "handler"), "{{handler}}"),
    (
        "Connections to services",
        "cps",
        rate("knarr_proxy_connections_total", "namespace, service"),
        "{{namespace}}/{{service}}",
    ),
    (
        "CPU used by pods",
        "short",
        rate('container_cpu_usage_seconds_total{container!=""}', "namespace, pod"),
        "{{namespace}}/{{pod}}",
    ),
    (
        "Memory used by pods",
        "bytes",
        'sum by (namespace, pod) (container_memory_working_set_bytes{container!=""})',
        "{{namespace}}/{{pod}}",
    ),
    ("CPU used by components", "short", rate("process_cpu_seconds_total", "job"), "{{job}}"),
    ("Memory used by components", "bytes", "sum by (job) (process_resident_memory_bytes)", "{{job}}"),
)
"""The dashboard's panels, as (title, unit, query, legend) tuples."""


def dashboard() -> dict[str, Any]:
    """The dashboard in Grafana's JSON model."""
    source = {"name": "source", "label": "Data source", "type": "datasource", "query": "prometheus"}
    return {
        "uid": "knarr",
        "title": "knarr",
        "schemaVersion": 39,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [source]},
        "panels": [_panel(number, *panel) for number, panel in enumerate(PANELS)],
    }


def _panel(number: int, title: str, unit: str, query: str, legend: str) -> dict[str, Any]:
    row, column = divmod(number, COLUMNS)
    return {
        "id": number + 1,
        "title": title,
        "type": "timeseries",
        "datasource": SOURCE,
        "gridPos": {"x": column * WIDTH, "y": row * HEIGHT, "w": WIDTH, "h": HEIGHT},
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": [{"refId": "A", "datasource": SOURCE, "expr": query, "legendFormat": legend}],
    }
