"""Where the components of a cluster have their metrics, and Prometheus' configuration for them. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from ctl.local.state.components import Component, Probe
from ctl.printing.yamltext import dump
from knarr.rpc.tls import TLS

KUBELET, RUNTIME = "kubelet", "cri_runtime"


@dataclass(frozen=True)
class Target:
    """One page. ``job`` is the name of the component without the number of its node."""

    component: str
    job: str
    address: str
    path: str
    secure: bool

    @property
    def url(self) -> str:
        """The page's address."""
        return f"http{'s' if self.secure else ''}://{self.address}{self.path}"


def targets(components: Iterable[Component]) -> Iterator[Target]:
    """The pages of all components."""
    for each in components:
        job = each.name.rstrip("0123456789").rstrip("-")
        if job == RUNTIME:  # it has only a unix socket, so its node's kubelet passes its page on
            continue
        yield Target(each.name, job, each.address, "/metrics", each.probe is Probe.GRPC_TLS)
        if job == KUBELET:
            yield Target(each.name, job, each.address, "/metrics/cadvisor", True)
            yield Target(each.name.replace(KUBELET, RUNTIME), RUNTIME, each.address, "/metrics/runtime", True)


def scrape_config(endpoints: Iterable[Target], tls: TLS, store_tls: TLS) -> str:
    """A configuration file for Prometheus. It logs in with ``store_tls`` at the store, and with ``tls`` elsewhere."""
    jobs: dict[tuple[str, str], Any] = {}
    for each in endpoints:
        login = store_tls if each.job == "store" else tls
        files = {"ca_file": str(login.ca), "cert_file": str(login.cert), "key_file": str(login.key)}
        name = f"{each.job}-cadvisor" if each.path.endswith("cadvisor") else each.job
        job = {"job_name": name, "metrics_path": each.path, "scheme": each.url.partition(":")[0]}
        job = jobs.setdefault((each.job, each.path), {**job, **({"tls_config": files} if each.secure else {})})
        targets = job.setdefault("static_configs", [{"targets": []}])
        targets[0]["targets"].append(each.address)
    return dump({"global": {"scrape_interval": "15s"}, "scrape_configs": [*jobs.values()]})
