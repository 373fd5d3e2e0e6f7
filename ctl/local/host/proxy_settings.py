"""Detects that the user's HTTP proxy settings have changed since the runtime started."""

from collections.abc import Mapping

from knarr.ctl.local.host import processes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import runtime
from knarr.ctl.local.state.nodes import nodes

VARIABLES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")


def changed_proxy_warning(cluster: LocalCluster, environment: Mapping[str, str]) -> str:
    """Return a warning if proxy variables differ from those of the running runtime, or else an empty string."""
    process = processes.find(runtime(cluster, nodes(cluster.settings)[0]), cluster.layout)
    changed = [
        name
        for name in VARIABLES
        if process is not None
        and (value := environment.get(name.lower()) or environment.get(name))
        and value != (processes.variable(process.pid, name.lower()) or processes.variable(process.pid, name))
    ]
    remedy = "to pull images with the new settings, run 'ctl down' and 'ctl up'"
    return f"warning: {', '.join(changed)} changed after the runtime started: {remedy}" if changed else ""
