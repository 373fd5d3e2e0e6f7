"""Manage the kubeconfig entries of ``ctl kind`` clusters, which are named ``kind-NAME`` as in kind."""

import socket
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

from knarr.control.client.config import read_config
from knarr.control.client.kubeconfig import entries, mark_of
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.client.kubeconfig import Config
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.named_clusters import CONTEXT_PREFIX

CONNECT_S = 1.0


def name_of(cluster_name: str) -> str:
    """Return the kubeconfig context name for a cluster, such as ``kind-dev``."""
    return CONTEXT_PREFIX + cluster_name


def server_of(cluster: LocalCluster, is_internal: bool) -> str:
    """Return the API server's URL. If ``is_internal`` is true, the URL also works from containers."""
    settings = cluster.settings
    return f"https://{settings.at(settings.ip_for_pods if is_internal else '127.0.0.1', 'rest')}"


def check_replaceable(name: str, path: str | None, warn: Callable[[str], None]) -> None:
    """Check whether the kubeconfig context ``name`` would overwrite a context that knarr did not create.

    Raise CtlError if the other cluster may be running, and warn if it is stopped.
    """
    file = Path(cluster_kubeconfig.caller_file(path).path)
    try:
        config = read_config(file) if file.is_file() else {}
    except ValueError as err:
        raise CtlError(f"{file} is not a valid kubeconfig: {err}") from err
    if not (server := foreign_server(config, name)):
        return
    if _may_be_running(server):
        raise CtlError(
            f'the context "{name}" in {file} belongs to another cluster, at {server}: delete that cluster or its '
            "context, or choose another name"
        )
    warn(f'replacing the context "{name}" in {file}, whose cluster at {server} is not running')


def foreign_server(config: Config, name: str) -> str:
    """Return the server URL of the kubeconfig cluster or context ``name``, or "" if knarr wrote it or it is absent."""
    clusters = entries(config, "clusters")
    of_context = str(entries(config, "contexts").get(name, {}).get("cluster"))
    foreign = (clusters[key] for key in (name, of_context) if key in clusters and not mark_of(clusters[key]))
    first = next(foreign, {})
    return str(first.get("server") or "")


def _may_be_running(server: str) -> bool:
    """Return whether an API server may be running. Local servers are probed, and remote ones are assumed to run."""
    try:
        url = urlsplit(server)
        if url.hostname in ("127.0.0.1", "0.0.0.0", "localhost", "::1"):
            socket.create_connection((url.hostname, url.port or 443), CONNECT_S).close()
    except ConnectionRefusedError, ValueError:
        return False
    except OSError:
        return True
    return True
