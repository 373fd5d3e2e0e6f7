"""Decides whether a cluster serves Kubernetes' HTTP API, which kubectl needs: a new cluster does by default."""

from dataclasses import replace

from knarr.ctl.local.host.ports import check_ports
from knarr.ctl.local.host.processes import find
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import apiserver
from knarr.ctl.local.state.errors import AddressTaken
from knarr.ctl.local.state.settings import Settings


def decide(cluster: LocalCluster, requested: bool | None) -> tuple[Settings, str]:
    """The settings to start with, and a reason if the HTTP API stays off because another process has its port.

    Each later start of the API server tries again. Any other cluster that was up before keeps its setting.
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
