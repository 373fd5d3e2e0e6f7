"""Finds the state directory of the cluster that a kubeconfig context selects, if that cluster is on this host."""

import os
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
lazy from knarr.control.client.kubeconfig import entries, mark_of
lazy from knarr.ctl.client.config_source import source_of


def local_state_dir(context: Context) -> Path | None:
    """The state directory of the selected cluster, if it is on this host."""
    if context.is_own_cluster():
        return context.layout.state_dir
    try:
        source = source_of(context)
    except CtlError, OSError, ValueError:
        return None
    cluster = entries(source.config, "contexts").get(source.name, {}).get("cluster")
    directory = mark_of(entries(source.config, "clusters").get(str(cluster), {})).get("state-dir", "")
    return Path(directory) if os.path.isdir(directory) else None  # noqa: PTH112 - it never raises
