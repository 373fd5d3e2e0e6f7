"""The metrics endpoints of a cluster's components, and the Prometheus configuration for them.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from knarr.control.commands.yaml_output import dump
from knarr.ctl.local.state.components import Component, Probe
from knarr.rpc.tls import TLS

KUBELET = "kubelet"
RUNTIME = "cri_runtime"


@dataclass(frozen=True)
class Target:
    """One metrics endpoint. ``job`` is the name of the component without the number of its node."""

    component: str
    job: str
    address: str
    path: str
    secure: bool

    @property
    def url(self) -> str:
        """The endpoint's URL."""
        return f"http{'s' if self.secure else ''}://{self.address}{self.path}"


def targets(components: Iterable[Component]) -> Iterator[Target]:
    """The metrics endpoints of all components."""
    for component in components:
        job = component.name.rstrip("0123456789").rstrip("-")
        if job == RUNTIME:  # it has only a unix socket, so its node's kubelet proxies its metrics
            continue
        if job == "addons":  # it serves the metrics API for pods, but has no Prometheus endpoint
            continue
        uses_tls = component.probe in (Probe.GRPC_TLS, Probe.HTTPS)
        yield Target(component.name, job, component.address, "/metrics", uses_tls)
        if job == KUBELET:
            yield Target(component.name, job, component.address, "/metrics/cadvisor", True)
            yield Target(component.name.replace(KUBELET, RUNTIME), RUNTIME, component.address, "/metrics/runtime", True)


def scrape_config(endpoints: Iterable[Target], tls: TLS, store_tls: TLS) -> str:
    """A Prometheus configuration. It authenticates with ``store_tls`` at the store, and with ``tls`` elsewhere."""
    jobs: dict[tuple[str, str], Any] = {}
    for target in endpoints:
        credentials = store_tls if target.job == "store" else tls
        files = {"ca_file": str(credentials.ca), "cert_file": str(credentials.cert), "key_file": str(credentials.key)}
        name = f"{target.job}-cadvisor" if target.path.endswith("cadvisor") else target.job
        job = {"job_name": name, "metrics_path": target.path, "scheme": target.url.partition(":")[0]}
        job = jobs.setdefault((target.job, target.path), {**job, **({"tls_config": files} if target.secure else {})})
        targets = job.setdefault("static_configs", [{"targets": []}])
        targets[0]["targets"].append(target.address)
    return dump({"global": {"scrape_interval": "15s"}, "scrape_configs": [*jobs.values()]})
