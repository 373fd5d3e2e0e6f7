"""Decides whether a cluster serves the Kubernetes HTTP API, which kubectl needs. New clusters serve it by default."""

from dataclasses import replace

from knarr.ctl.local.host.ports import check_ports
from knarr.ctl.local.host.processes import find
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import apiserver
from knarr.ctl.local.state.errors import AddressTaken
from knarr.ctl.local.state.settings import Settings


def decide(cluster: LocalCluster, requested: bool | None) -> tuple[Settings, str]:
    """Enable the HTTP API for a new cluster, unless the user has made a choice. Returns the settings and a warning.

    If the port is in use, the API stays off, the warning says why, and the next start tries again.
    """
    settings = cluster.settings
    if requested is not None:
        return replace(settings, rest_postponed=False), ""
    if settings.joined or (cluster.layout.config.exists() and not settings.rest_postponed):
        return settings, ""
    if settings.rest_postponed and find(apiserver(cluster), cluster.layout):
        return settings, "its port was taken at the start: 'ctl down' and 'ctl up' try again"
    served = replace(settings, rest=True, tokens=True, rest_postponed=False)
    plain = apiserver(cluster)
    full = apiserver(LocalCluster(cluster.layout, served))
    try:
        check_ports([replace(full, listens=[address for address in full.listens if address not in plain.listens])])
    except AddressTaken as err:
        return replace(settings, rest_postponed=True), str(err)
    return served, ""
