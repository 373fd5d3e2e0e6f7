"""Detects that the user's HTTP proxy is not that of the running runtime, which reads its environment only once."""

from collections.abc import Mapping

from knarr.ctl.local.host import processes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import runtime
from knarr.ctl.local.state.nodes import nodes

VARIABLES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")


def changed_proxy_warning(cluster: LocalCluster, environment: Mapping[str, str]) -> str:
    """A warning that names the variables that are set to other values; empty if there are none."""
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
