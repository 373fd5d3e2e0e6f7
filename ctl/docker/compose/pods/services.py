"""Starts the services of a Compose project on pods, for ``ctl compose run``, ``start`` and ``restart``.

A service that is not deployed gets the objects that ``ctl dev`` would create for it. The settings of a deployed service
are never changed, because ``ctl dev`` may be running.
"""

import time
from collections.abc import Collection, Sequence
from graphlib import TopologicalSorter

from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.api.serialization.encode import to_json
from knarr.ctl.dev.project.application import Application, assign_namespaces
from knarr.ctl.dev.project.documents import add_metadata
from knarr.ctl.dev.targets.pods.compose.deployment import ComposeDeployment
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.pod_states import has_completed, has_failed, running_ids
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.dev.targets.start_order import COMPLETED, GOALS, HEALTHY, meets_condition, unhealthy_after_s
from knarr.ctl.docker.compose.pods.containers import status_of
from knarr.ctl.docker.compose.pods.manifests import objects_of, storage_of, variables_of
from knarr.ctl.docker.compose.pods.project import POLL_S, PodProject
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.compose.project import Project, replicas_of
from knarr.ctl.projects.markers import PART_OF
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_detail, warn
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.rpc.blocking_client import run_blocking

STARTED = "service_started"
START_S = 120.0
"""How long a pod may take to start its container."""


def convert(pods: PodProject, project: Project, name: str, notes: str | None = "") -> list[Document]:
    """Convert one service to Kubernetes objects, with its workload first. Raises CtlError.

    Only the conversion warnings that start with ``notes`` are printed. If ``notes`` is None, none are printed.
    """
    conversion = LocalConversion(project)
    for note in conversion.notes:
        if notes is not None and note.startswith(f"{name}: {notes}"):
            warn(f"on pods, {note}")
    documents = objects_of(name, [*conversion.objects.values()])
    assign_namespaces(documents, pods.copy.namespace, None)
    for document in documents:
        add_metadata(document, "labels", PART_OF, pods.copy.name)
    return documents


def new_deployment(pods: PodProject) -> ComposeDeployment:
    """Return a helper that adapts manifests to this host. It never delays a workload, so it is given no pods."""
    return ComposeDeployment(pods.context, pods.client, lambda _: [], pods.copy.mark.project)


def create_missing(pods: PodProject, documents: Sequence[Document]) -> None:
    """Create the objects that do not exist. Raises CtlError if one exists and belongs to another project."""
    missing = []
    for document in documents:
        live = run_blocking(pods.objects.find(document))
        pods.objects.check_owner(document, live, is_converted=True)
        if live is None or meta.is_deleting(live):
            missing.append(document)
    run_blocking(Applier(pods.objects).apply(missing, is_converted=True, checks_all=True))


def require_same_data(name: str, desired: Document, live: Document, dev_command: str) -> None:
    """Raise CtlError if a deployed service's volumes differ from those in the Compose files.

    Compose would replace the service. Without this check, tests that are meant for a scratch database would run against
    the development database.
    """
    if different := storage_of(desired).items() ^ storage_of(live).items():
        fail(
            f'service "{name}" runs on pods with other data at {min(different)[0]} than these Compose files specify. '
            f"To change the service, run '{dev_command}' with these files. For a separate copy, add -p with a new name"
        )
    if changed := variables_of(desired).items() ^ variables_of(live).items():
        warn(
            f'service "{name}" keeps running with another value of {min(changed)[0]} than these Compose files specify. '
            f"To change the service, run '{dev_command}' with these files"
        )


def start_services(pods: PodProject, project: Project, names: Collection[str], timeout_s: float = 0) -> None:
    """Start the named services in dependency order, unless they are running. Their images must exist."""
    workloads = pods.workloads()
    for name in names:
        if live := workloads.get(object_name(name)):
            desired = convert(pods, project, name, notes=None)[0]
            require_same_data(name, desired, to_json(live), pods.copy.dev_command)
    graph = {name: project.services[name].get("depends_on", {}).keys() & names for name in names}
    for name in TopologicalSorter(graph).static_order():
        live = workloads.get(object_name(name))
        if isinstance(live, Job) or (live and live.spec.replicas):
            continue
        wait_for_dependencies(pods, project, name, timeout_s)
        if live:
            pods.scale(live.metadata.name, replicas_of(project.services[name]))
        else:
            documents = convert(pods, project, name)
            application = Application(project, documents, is_converted=True)
            deployment = new_deployment(pods)
            with deployment.claiming_ports(application):
                deployment.place(application, documents, {}, checks_all=True)
                prepare(documents, pods.copy.mark.project, lambda _: None, {})
                create_missing(pods, documents)
        report_detail(f"Service {name} Starting")


def start_existing(pods: PodProject, project: Project | None, names: Sequence[str], wait: bool, timeout_s: int) -> None:
    """Start the services that are deployed but have no pods. If ``wait`` is true, wait until they are healthy."""
    dev = pods.copy.dev_command
    deployments = pods.deployments(project, names)
    if not project or not deployments:
        pods.refuse(f"To start it, run '{dev}' in its directory")
    pods.require_no_containers(pods.exited(deployments), starts_again=True)
    project = project.choose(names)
    workloads = pods.workloads()
    deployed = [name for name in project.services if object_name(name) in workloads]
    for name in sorted(project.services.keys() - deployed):
        warn(f"service {name} has no pod to start: '{dev}' creates it")
    start_services(pods, project, deployed, timeout_s)
    for name in deployed:
        limit_s = timeout_s or START_S + unhealthy_after_s(project.services[name])
        wait_for(pods, name, HEALTHY if wait else STARTED, limit_s)


def wait_for_dependencies(pods: PodProject, project: Project, name: str, timeout_s: float = 0) -> None:
    """Wait until the selected services meet the ``depends_on`` conditions of the service ``name``. Raises CtlError."""
    for other, use in project.services[name].get("depends_on", {}).items():
        if other not in project.services:
            continue
        try:
            wait_for(pods, other, use["condition"], timeout_s or START_S + unhealthy_after_s(project.services[other]))
        except CtlError as err:
            if use["required"]:
                raise
            warn(f"the optional dependency {other} is skipped: {err}")


def wait_for(pods: PodProject, name: str, condition: str, timeout_s: float) -> None:
    """Wait until a service meets a ``depends_on`` condition. Raises CtlError.

    If the condition is successful completion, the timeout does not apply while the service is running.
    """
    deadline = time.monotonic() + timeout_s
    goal = GOALS.get(condition, "to start")
    is_announced = False
    while True:
        live = pods.workloads().get(object_name(name))
        if live is None:
            fail(f"service \"{name}\" is not deployed: run '{pods.copy.dev_command}'")
        replicas = [pod for pod in pods.pods_of(name) if not meta.is_deleting(pod)]
        if any(map(has_completed, replicas)) or meta.condition_is(live.status.conditions, "Complete"):
            if condition == HEALTHY and not isinstance(live, Job):
                fail(f'service "{name}" exited (0). If it is meant to exit, depend on it with {COMPLETED}')
            return
        if meets_condition(replicas, 1 if isinstance(live, Job) else live.spec.replicas, condition):
            return
        why = pods.why(f"{type(live).__name__.lower()}/{live.metadata.name}")
        if any(has_failed(pod) and status_of(pod).containerID for pod in replicas):
            fail(f'service "{name}" has failed: {why}')
        if time.monotonic() > deadline and not (condition == COMPLETED and any(map(running_ids, replicas))):
            fail(f'timed out waiting for service "{name}" {goal}: {why}')
        if not is_announced:
            report_detail(f"Waiting for service {name} {goal}")
            is_announced = True
        time.sleep(2 * POLL_S)
