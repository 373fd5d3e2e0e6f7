"""Looks up the clusters created by ``ctl kind`` by name. Each cluster has its own state directory."""

import hashlib
import os
import re
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib import defaults
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout

VARIABLE = defaults.CLUSTERS_VARIABLE
CONTEXT_PREFIX = "kind-"
DEFAULT_NAME = "knarr"
"""The name of the default cluster, as it appears in the user's kubeconfig."""
DIRECTORY_NAME_MAX = 12


def parent_directory() -> Path:
    """Return the directory that contains the state directories of all ``ctl kind`` clusters."""
    return Path(os.environ.get(VARIABLE) or f"{defaults.STATE_DIR}-clusters").absolute()


def directory_name(name: str) -> str:
    """Convert a cluster name to a short directory name, because Unix socket paths have a length limit."""
    if len(name) <= DIRECTORY_NAME_MAX and re.fullmatch(r"[a-z0-9][a-z0-9.-]*", name):
        return name
    digest = hashlib.sha256(os.fsencode(name)).hexdigest()
    return f"{re.sub('[^a-z0-9]', '', name)[:3]}_{digest[:8]}"  # no cluster has an underscore in its name


def layout_of(name: str) -> Layout:
    """Return the file layout of the named cluster, which need not exist yet."""
    return Layout(parent_directory() / directory_name(name))


def is_cluster_of(name: str, cluster: LocalCluster) -> bool:
    """Return whether both the cluster's directory and its stored settings match ``name``."""
    is_in_place = cluster.layout.state_dir.name == directory_name(name)
    return bool(name) and is_in_place and cluster.settings.cluster_name == name


def is_minikube(cluster: LocalCluster) -> bool:
    """Return whether ``minikube`` has created this named cluster. kind adds a role to the name of the first node."""
    return cluster.settings.node_name == cluster.settings.cluster_name


def find(name: str) -> LocalCluster | None:
    """The cluster with this name, if there is one. Raises LocalClusterError if its settings are damaged."""
    layout = layout_of(name)
    if not layout.settings.exists():
        return None
    cluster = LocalCluster.load(layout)
    return cluster if is_cluster_of(name, cluster) else None


def find_all() -> list[LocalCluster]:
    """Return all ``ctl kind`` clusters whose settings are readable, sorted by name."""
    clusters = []
    for path in parent_directory().glob("*"):
        with suppress(OSError, LocalClusterError):
            cluster = LocalCluster.load(Layout(path))
            if is_cluster_of(cluster.settings.cluster_name, cluster):
                clusters.append(cluster)
    return sorted(clusters, key=lambda cluster: cluster.settings.cluster_name)


def state_dir_of(name: str) -> Path:
    """Return the state directory for a cluster name, with or without the "kind-" prefix. Raises LocalClusterError."""
    if cluster := find(name) or find(name.removeprefix(CONTEXT_PREFIX)):
        return cluster.layout.state_dir
    if name == DEFAULT_NAME:
        return Path(defaults.STATE_DIR)
    raise LocalClusterError(
        f"there is no cluster \"{name}\" on this host: 'ctl clusters' lists them, and --context selects any cluster "
        "of kubectl's config"
    )
