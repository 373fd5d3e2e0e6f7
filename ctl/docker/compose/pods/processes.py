"""Runs a command in a pod, for ``ctl compose exec`` and ``run``.

Kubernetes' exec has no user, variables or working directory. The command is therefore sent to the node's runtime, with
the extensions that the Docker engine uses (see ``cri_runtime/pod/extensions.py``).
"""

import asyncio
import json
from collections.abc import Sequence
from dataclasses import dataclass

from knarr.containers.image_replication import is_knarr_runtime
from knarr.cri_runtime.pod.extensions import EXEC, OPEN_IMMEDIATELY, TERMINAL_SIZE
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.streams import code_of_failed_start
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.targets.copy_back.containers import in_pod
from knarr.ctl.dev.targets.copy_back.paths import find_synced_paths
from knarr.ctl.dev.targets.copy_back.transfer import copying_back
from knarr.ctl.docker.compose.pods.containers import container_id
from knarr.ctl.lib.console.stream_client import StreamTLS, open_stream, run_stream
from knarr.ctl.lib.console.streams import exec_in
from knarr.ctl.lib.console.terminal import window_size
from knarr.ctl.lib.errors import CtlError, RpcErrorTranslator, fail
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import Service, methods_of, run_blocking


@dataclass(frozen=True)
class Process:
    """A command and its settings. Empty settings default to those of the container."""

    command: Sequence[str]
    tty: bool
    stdin: bool
    user: str = ""
    directory: str = ""
    variables: Sequence[str] = ()
    is_privileged: bool = False
    is_detached: bool = False


def run_in_pod(context: Context, pod: Pod, process: Process, project: Project | None, service: str) -> int:
    """Run a process in a service's pod, and return its exit code. Raises CtlError and ApiError.

    As with ``ctl dev --exec``, the files that it generates in synced directories are copied to the host.
    """
    paths = []
    if project and has_sync_rules(project, service) and not process.is_detached:
        paths = find_synced_paths(Application(project, [], is_converted=True), service)
    with copying_back(in_pod(context, pod), paths):
        endpoint = context.runtime_endpoint
        if not is_knarr_runtime(endpoint) or pod.spec.nodeName != read_settings(context.layout).node_name:
            return _run_through_cluster(context, pod, process)
        try:
            url = run_blocking(_start(endpoint, pod, process))
        except CtlError as err:
            report_progress(f'error: service "{service}": {err}')
            return code_of_failed_start(str(err)) or 1
        return asyncio.run(_attach(url, process))


def _run_through_cluster(context: Context, pod: Pod, process: Process) -> int:
    if process.user or process.directory or process.variables or process.is_privileged or process.is_detached:
        fail(
            "-u, -w, -e, -d and --privileged need knarr's runtime on this host's first node, "
            f"but the pod {pod.metadata.name} runs elsewhere: omit them"
        )
    name = pod.spec.containers[0].name
    return run_in_loop(
        context, lambda client: exec_in(client, pod, name, [*process.command], process.stdin, process.tty)
    )


async def _start(endpoint: str, pod: Pod, process: Process) -> str:
    """Start a process, and return the URL of its streams."""
    request = cri.ExecRequest(container_id=container_id(pod), cmd=[*process.variables, *process.command])
    if process.is_detached:
        request.stdin = True  # CRI requires at least one stream
    else:
        request.MergeFrom(cri.ExecRequest(tty=process.tty, stdin=process.stdin, stdout=True, stderr=not process.tty))
    options = {
        "user": process.user,
        "cwd": process.directory,
        "env_words": len(process.variables),
        "privileged": process.is_privileged,
        "stays": True,
    }
    metadata = [(OPEN_IMMEDIATELY, "true"), (EXEC, json.dumps(options))]
    if request.tty and (size := window_size(1)):
        metadata.append((TERMINAL_SIZE, f"{size.width}x{size.height}"))
    methods = methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])
    with RpcErrorTranslator(endpoint), Service(endpoint, methods) as runtime:
        response = await runtime.Exec(request, metadata=metadata)
    return str(response.url).partition("#")[0]


async def _attach(url: str, process: Process) -> int:
    if process.is_detached:
        async with open_stream(url, StreamTLS()):  # leaving the block closes the process's stdin
            return 0
    return await run_stream(url, process.stdin, process.tty, StreamTLS())
