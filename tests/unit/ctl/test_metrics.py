"""The metrics endpoints, and the configuration generated for Prometheus and Grafana."""

from pathlib import Path
from typing import Any

import yaml

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.metrics.dashboard import dashboard
from knarr.ctl.metrics.targets import scrape_config, targets


def test_prometheus_scrapes_every_component_with_the_required_credentials() -> None:
    layout = Layout(Path("/state"))
    endpoints = targets(components(LocalCluster(layout, Settings("vm", "192.0.2.7", nodes=2))))
    credentials = layout.admin_tls(), layout.tls("store-client")
    jobs: dict[str, Any] = {
        job["job_name"]: job for job in yaml.safe_load(scrape_config(endpoints, *credentials))["scrape_configs"]
    }
    assert {*jobs} == {
        *("registry", "cri_runtime", "store", "apiserver", "scheduler", "controllers", "proxy"),
        *("kubelet", "kubelet-cadvisor"),
    }
    assert jobs["store"]["static_configs"] == [{"targets": ["127.0.0.1:2379"]}]
    assert jobs["store"]["tls_config"]["key_file"] == "/state/pki/store-client.key"
    assert jobs["apiserver"]["tls_config"]["key_file"] == "/state/pki/admin.key"
    assert jobs["scheduler"]["scheme"] == "http" and "tls_config" not in jobs["scheduler"]
    assert len(jobs["kubelet"]["static_configs"][0]["targets"]) == 2
    assert jobs["kubelet-cadvisor"]["metrics_path"] == "/metrics/cadvisor"
    assert jobs["cri_runtime"]["metrics_path"] == "/metrics/runtime"
    assert jobs["cri_runtime"]["static_configs"] == jobs["kubelet"]["static_configs"]


def test_the_dashboard_finds_its_data_source_and_its_panels_do_not_overlap() -> None:
    board = dashboard()
    [source] = board["templating"]["list"]
    panels = board["panels"]
    assert {panel["targets"][0]["datasource"]["uid"] for panel in panels} == {f"${{{source['name']}}}"}
    assert len({panel["id"] for panel in panels}) == len({str(panel["gridPos"]) for panel in panels}) == len(panels)
    assert all(panel["gridPos"]["x"] + panel["gridPos"]["w"] <= 24 for panel in panels)


def test_the_upstream_control_plane_is_scraped_over_https() -> None:
    settings = Settings("vm", "192.0.2.7", rest=True, kubernetes_dir="/kubernetes", kubernetes_version="1.34.3")
    urls = {target.job: target.url for target in targets(components(LocalCluster(Layout(Path("/state")), settings)))}
    assert urls["apiserver"] == "https://127.0.0.1:6443/metrics"
    assert urls["scheduler"] == "https://127.0.0.1:10259/metrics"
    assert urls["controllers"] == "https://127.0.0.1:10257/metrics"
    assert "addons" not in urls
