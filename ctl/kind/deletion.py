"""Deletes a named cluster with ``ctl down --purge``."""

import io
import os
import traceback
from contextlib import nullcontext, redirect_stderr

from knarr.containers.kind import differences
from knarr.ctl.admin.down import down
from knarr.ctl.client import cluster_kubeconfig
from knarr.ctl.kind.in_process import run_command
from knarr.ctl.lib.errors import CtlError, report
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.kind_network import withdraw_nodes
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import claim_cluster
from knarr.ctl.local.state.nodes import nodes
from knarr.processes.subprocesses import memory_file


def differences_of(cluster: LocalCluster) -> list[str]:
    """Return the messages that the cluster's kubelets have saved about behavior that differs from real kind."""
    directories = (node.files(cluster.layout).kubelet for node in nodes(cluster.settings))
    return [text for directory in directories for text in differences.read(directory)]


def delete(name: str, kubeconfig: str | None) -> LocalCluster | None:
    """Delete a cluster and its kubeconfig entries, and return the cluster if it existed. Raises CtlError, OSError."""
    layout = named_clusters.layout_of(name)
    # The reservation keeps a new cluster from taking the name while the entries of the old one are being removed.
    with claim_cluster(layout) or nullcontext():
        cluster = named_clusters.find(name)
        if cluster is not None:
            _purge(cluster.layout)
            withdraw_nodes(cluster)
        if not layout.settings.exists():
            try:
                cluster_kubeconfig.forget(layout, kubeconfig)
            except ValueError as err:
                raise CtlError(f"failed to update kubeconfig: {err}") from err
    return cluster


def _purge(layout: Layout) -> None:
    """Run ``ctl down --purge`` in a forked process. Raises CtlError.

    A separate process is needed because a process that has entered the namespaces of one rootless cluster cannot enter
    those of another, and the caller may delete several clusters.
    """
    with io.TextIOWrapper(memory_file(), "utf-8", "replace", line_buffering=True) as errors:
        if (pid := os.fork()) == 0:
            code = 1
            try:
                with redirect_stderr(errors):
                    code = _run_down(layout)
            except BaseException:
                traceback.print_exc(file=errors)
            finally:
                os._exit(code)
        _, status = os.waitpid(pid, 0)
        if status:
            errors.seek(0)
            text = errors.read().strip().removeprefix("error: ")
            raise CtlError(text or "'ctl down --purge' was interrupted: run this command again")


def _run_down(layout: Layout) -> int:
    """Run ``ctl down --purge``, print any error, and return the exit code."""
    try:
        run_command(down, layout, ["--purge"], lambda line: None)
    except BaseException as err:
        return report(err)
    return 0
