"""Finds the cluster of a minikube profile."""

import os
import sys
from typing import NoReturn

from knarr.ctl.admin.clusters import is_running
from knarr.ctl.client.context import Context, environment_for
from knarr.ctl.client.revival import revive
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster

STOPPED_CODE, NOT_FOUND_CODE = 83, 85
"""minikube's exit codes for a cluster that is stopped, and for one that does not exist."""


def name_of(context: Context) -> str:
    """Return the selected profile, which is also the name of its cluster, its first node and its context."""
    return str(vars(context).get("profile") or "minikube")


def find(name: str) -> LocalCluster | None:
    """Return the cluster of a profile. The default cluster and those of kind never count."""
    cluster = named_clusters.find(name)
    return cluster if cluster and named_clusters.is_minikube(cluster) else None


def existing(context: Context) -> LocalCluster:
    """Return the cluster of the selected profile. Raises CtlError."""
    return find(name_of(context)) or _fail(context, "not found", NOT_FOUND_CODE)


def running(context: Context) -> LocalCluster:
    """Return the cluster of the selected profile, after reviving it if it was killed. Raises CtlError."""
    cluster = existing(context)
    revive(str(cluster.layout.state_dir))
    return cluster if is_running(cluster) else _fail(context, "is stopped", STOPPED_CODE)


def _fail(context: Context, problem: str, code: int) -> NoReturn:
    name = name_of(context)
    error = CtlError(f'Profile "{name}" {problem}. To start its cluster, run: minikube start -p {name}')
    error.code = code
    raise error


def exec_ctl(context: Context, *words: str) -> NoReturn:
    """Replace this process with a command of ctl for the profile's cluster."""
    state_dir = running(context).layout.state_dir
    argv = [sys.executable, "-P", "-m", "knarr.ctl", f"--state-dir={state_dir}", *words]
    os.execve(argv[0], argv, environment_for(state_dir) | {"KUBECONFIG": ""})
