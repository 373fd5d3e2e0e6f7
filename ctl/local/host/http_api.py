"""Decides whether a cluster serves Kubernetes' HTTP API, which kubectl needs: a new cluster does by default."""

from dataclasses import replace

from ctl.local.host.ports import check_ports
from ctl.local.host.processes import find
from ctl.local.state.components import apiserver
from ctl.local.state.errors import AddressTaken
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings


def decide(layout: Layout, settings: Settings, requested: bool | None) -> tuple[Settings, str]:
    """The settings to start with, and a reason if the HTTP API stays off because another process has its port.

    Each later start of the API server tries again. Any other cluster that was up before keeps its setting.
    """
    if requested is not None:
        return replace(settings, rest_postponed=False), ""
    if settings.joined or (layout.config.exists() and not settings.rest_postponed):
        return settings, ""
    if settings.rest_postponed and find(apiserver(layout, settings), layout):
        return settings, "its port was taken at the start: 'ctl down' and 'ctl up' try again"
    served = replace(settings, rest=True, tokens=True, rest_postponed=False)
    plain, full = apiserver(layout, settings), apiserver(layout, served)
    try:
        check_ports([replace(full, listens=[address for address in full.listens if address not in plain.listens])])
    except AddressTaken as err:
        return replace(settings, rest_postponed=True), str(err)
    return served, ""
