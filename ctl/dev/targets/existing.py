"""Finds an already deployed project, and runs ``ctl dev --exec`` commands in its services."""

import io
import os
from collections.abc import Sequence
from contextlib import redirect_stderr, suppress
from pathlib import Path

from knarr.control.api.meta import is_deleting
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import connect
from knarr.ctl.client.engine.streams import execute
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.project.application import Application, load_application, load_compose_project
from knarr.ctl.dev.project.choice import Selection, has_default_compose_file
from knarr.ctl.dev.project.custom_kinds import any_custom_kind
from knarr.ctl.dev.project.documents import PROJECT, containers_in, key_of
from knarr.ctl.dev.project.selection import find_service
from knarr.ctl.dev.project.startup import settle_files
from knarr.ctl.dev.targets.copy_back.containers import in_pod, on_engine
from knarr.ctl.dev.targets.copy_back.paths import SyncedPath, find_synced_paths
from knarr.ctl.dev.targets.copy_back.transfer import copying_back
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.pod_states import running_ids
from knarr.ctl.dev.targets.pods.tracker import main_container, workload_name
from knarr.ctl.lib.console.streams import exec_in
from knarr.ctl.lib.errors import CtlError, Failure, fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import Container
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import Origin
from knarr.ctl.projects.progress import warn
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import run_blocking


def find_engine(context: Context, origin: Origin) -> Resources | None:
    """Return the project's resources on the Compose engine, or None to avoid starting an unused engine."""
    for name in ("containers", "volumes", "networks"):
        directory = context.layout.state_dir / name
        # 'ctl up' creates these directories, so only their entries show that the engine was used.
        if directory.is_dir() and any(directory.iterdir()):
            return Resources(connect(context), origin)
    return None


def find_project(selection: Selection, name: str = "") -> Project | None:
    """Load the Compose project silently, or return None on failure. ``name`` overrides its name.

    Errors are ignored, because deployed services can be used and removed without their Compose files.
    """
    with suppress(CtlError, OSError), redirect_stderr(io.StringIO()):
        return load_compose_project(selection, Path.cwd(), set(), name)
    return None


def run_in_service(context: Context, objects: Objects, selection: Selection, name: str, command: Sequence[str]) -> None:
    """Run a command in a service's container, attached to ctl's standard streams.

    Files that the command generates in synced directories are copied to the host. Raises Failure with the command's
    exit code.
    """
    tty = os.isatty(0) and os.isatty(1)
    origin = objects.origin
    listed = run_blocking(objects.client.list(Pod, label_selector=f"{PROJECT}={objects.project}"))
    pods = [pod for pod in listed.items if not is_deleting(pod)]
    engine = find_engine(context, origin)
    project = find_project(selection)
    containers = engine.containers() if engine else []
    if engine and project and not pods:
        containers += engine.composed(project)
    if not containers and not pods:
        fail(
            f"this directory's application is not running in the namespace {origin.namespace}: "
            f"start it with '{suggest('ctl dev')} -n {origin.namespace}'"
        )
    name = find_service(name, _service_names(containers, pods, project))
    for container in containers:
        if engine and container.service == name and container.summary["State"] == "running":
            config = {"Cmd": [*command], "Tty": tty, "AttachStdin": True}
            paths = _synced_paths(selection, project, name)
            with copying_back(on_engine(engine.client, container), paths):
                code = execute(engine.client, container.id, config)
            raise Failure(code)
    pod = _newest_running_pod(pods, name)
    paths = _synced_paths(selection, project, name, main_container(pod))
    with copying_back(in_pod(context, pod), paths):
        code = run_in_loop(context, lambda client: exec_in(client, pod, main_container(pod), [*command], True, tty))
    raise Failure(code)


def _service_names(containers: Sequence[Container], pods: Sequence[Pod], project: Project | None) -> set[str]:
    """Return the names of all deployed or defined services. For pods, the names are in Kubernetes form."""
    defined = set(project.services) if project else set()
    if containers:
        return {container.service for container in containers} | defined
    workloads = {workload_name(pod) for pod in pods}
    return workloads | {object_name(name) for name in defined}


def _newest_running_pod(pods: Sequence[Pod], name: str) -> Pod:
    """Return a workload's newest running pod, since older pods may run outdated code. Raises CtlError."""
    running = [pod for pod in pods if workload_name(pod) == name and main_container(pod) in running_ids(pod)]
    if not running:
        fail(f"the service {name} has no running container: 'ctl dev' starts it, or shows why it cannot")
    return max(running, key=lambda pod: pod.metadata.creationTimestamp.seconds)


def _synced_paths(selection: Selection, project: Project | None, name: str, container: str = "") -> list[SyncedPath]:
    """Return the host paths that are synced into a Compose service, or into one container of a workload."""
    directory = Path.cwd()
    try:
        with redirect_stderr(io.StringIO()), any_custom_kind():
            if project:
                service = find_service(name, project.services)
                application = Application(project, [], is_compose=True)
                return find_synced_paths(application, service)
            selection, choice = settle_files(selection, directory, Release(NO_CLUSTER, "default"))
            has_named_file = choice.skaffold_file or choice.compose_files
            if not has_named_file and not has_default_compose_file(directory):
                return []  # no other file has sync rules
            application = load_application(selection, directory, set())
            return _synced_paths_of_container(application, name, container)
    except (CtlError, OSError) as err:
        warn(f"generated files will not be copied to the host, because the project cannot be read: {err}")
        return []


def _synced_paths_of_container(application: Application, workload: str, container: str) -> list[SyncedPath]:
    documents = [document for document in application.documents if key_of(document).name == workload]
    specs = [spec for document in documents for spec in containers_in(document) if spec.get("name") == container]
    services = filter(None, map(application.service_of, specs))
    return [path for service in services for path in find_synced_paths(application, service)]
