"""Starts the local cluster if it is not running."""

import os
import subprocess
import sys

from knarr.control.api import errors
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.config import MovedCluster, NoCluster
from knarr.ctl.client.config_source import ExternalClusterError
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.progress import report_progress
from knarr.rpc.blocking_client import run_blocking


def needs_start(context: Context) -> bool:
    """Return whether the command targets the local cluster and that cluster is stopped or does not exist."""
    if context.server:
        return False
    try:
        if not context.is_own_cluster():
            return False
    except MovedCluster:
        return True
    except NoCluster, ExternalClusterError:
        if context.config or context.context_name:
            return False
        return not os.path.exists(context.layout.config)  # noqa: PTH110 (Path may raise)
    client = context.client(blocking=True)
    try:
        run_blocking(client.version())
    except errors.Unavailable:
        return True
    finally:
        run_blocking(client.aclose())
    return False


def start_cluster(context: Context, is_verbose: bool) -> None:
    """Start the cluster by running ``ctl up``. Raises CtlError.

    A subprocess is needed because a rootless ``ctl up`` enters other Linux namespaces.
    """
    report_progress(f"No cluster is running, so 'ctl up' starts it. '{suggest('ctl down')}' stops it again.")
    flags = [f"--state-dir={context.layout.state_dir}"] if context.state_dir else []
    argv = [sys.executable, "-P", "-m", "knarr.ctl", *flags, "up"]
    if os.isatty(2) and not is_verbose:
        argv.append("--quiet")
    result = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=2, check=False)
    if result.returncode:
        fail(f"the cluster did not start: '{suggest('ctl doctor')}' checks this host")
    context.forget_resolved()
