"""Implements ``ctl compose run`` with a temporary pod, beside the pods that ``ctl dev`` has deployed.

A client can attach to a pod only after its program has started, so it could miss a part of the output, such as the
beginning of a database dump. The pod therefore runs an idle program, and the command is started with an exec.
"""

import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.waiting import STARTING
from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.control.insight.health.pods import all_statuses
from knarr.cri_runtime.linux.idle import idle_program
from knarr.ctl.client.advice import suggest
from knarr.ctl.dev.project.application import assign_namespaces
from knarr.ctl.dev.targets.origin import image_owner
from knarr.ctl.dev.targets.pods.compose.image_configs import ImageConfigs
from knarr.ctl.dev.targets.pods.compose.ports import find_taken, ports_of
from knarr.ctl.docker.compose.pods import manifests, services
from knarr.ctl.docker.compose.pods.containers import status_of
from knarr.ctl.docker.compose.pods.processes import Process, run_in_pod
from knarr.ctl.docker.compose.pods.project import POLL_S, PodProject
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.compose.model import Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.security import network_policy
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.rpc.blocking_client import run_blocking


def run_once(
    pods: PodProject,
    project: Project,
    name: str,
    service: Service,
    pod_name: str,
    is_detached: bool,
    ensure_images: Callable[[Project], None],
) -> int:
    """Start the project's other selected services, run ``service`` once, and return its exit code.

    ``service`` is the service ``name`` with the changes that the flags ask for. Raises CtlError and ApiError.
    """
    service = _with_current_image(pods, project, name, {**service, "scale": 1})
    del service["restart"]  # the pod gets its own restart policy
    project = project.with_services(project.services | {name: service})
    # A pod's user must be a number, whereas the user of an exec may be a name.
    is_numeric = all(part.isdecimal() or part in ("", "root") for part in service.get("user", "").split(":"))
    user = "" if is_numeric else service.pop("user")
    if user and is_detached:
        fail(f"on pods, --detach needs a numeric user instead of {user}: pass its ID with --user")
    others = [other for other in project.services if other != name]
    deployed = pods.workloads()
    missing = [other for other in others if object_name(other) not in deployed]
    ensure_images(project.choose([name, *missing], with_dependencies=False))
    image = ImageConfigs(pods.context.ensure_runtime()).find(project.image_of(name))
    if not image:
        fail(f'service "{name}": the image {project.image_of(name)} does not exist: build or pull it')
    command = manifests.command_of(service, image) or fail(f'service "{name}" has no command: specify one')
    services.start_services(pods, project, others)
    services.wait_for_dependencies(pods, project, name)

    pod_name = object_name(pod_name or f"{object_name(name)[:40]}-run-{os.urandom(6).hex()}")
    documents = _prepare_objects(pods, project, name, pod_name)
    if not is_detached:
        documents.append(manifests.make_idle(documents[0], idle_program()))
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.default_int_handler)  # a closed terminal must not leave the pod behind
    with ExitStack() as cleanup:
        _create(pods, documents, cleanup)
        pod = _wait_until_started(pods, pod_name)
        if is_detached:
            cleanup.pop_all()
            cli.echo(pod_name)
            return 0
        process = Process(command, service["tty"], service["stdin_open"], user)
        return run_in_pod(pods.context, pod, process, project, name)


def _with_current_image(pods: PodProject, project: Project, name: str, service: Service) -> Service:
    """Return the service with its image settings changed so that it runs the same code as under ``ctl dev``."""
    if "build" in service:
        # Synced files are only in the running containers, so the image must be built again.
        return {**service, "pull_policy": "build"} if has_sync_rules(project, name) else service
    live = pods.workloads().get(object_name(name))
    image = live.spec.template.spec.containers[0].image if live else ""
    is_built_by_dev = f":dev-{image_owner(pods.copy.mark.project)}-" in image  # for example, because of --image
    return {**service, "image": image, "pull_policy": "never"} if is_built_by_dev else service


def _prepare_objects(pods: PodProject, project: Project, name: str, pod_name: str) -> list[Document]:
    """Create the service's named volumes. Return the pod, followed by the objects that only this pod needs."""
    if pod_name in map(object_name, [*project.services, *project.inactive, *pods.workloads()]):
        fail(f"--name {pod_name} is the name of a service: choose another name")
    workload, *others = services.convert(pods, project, name, notes="omitted: ")
    node = read_settings(pods.context.layout).node_name
    own_ports = [port for pod in pods.pods_of(name) for port in ports_of(pod)]
    for request, cause in run_blocking(find_taken(pods.context, pods.client, [workload], "", node)).items():
        if any(map(request.port.collides, own_ports)):
            cause = f"the service's own pod has it: run '{suggest(f'ctl compose rm --stop {name}')}' first"
        fail(f'service "{name}": cannot publish port {request.port}, because {cause}')
    deployment = services.new_deployment(pods)
    deployment.check_protections(project.with_services({name: project.services[name]}), [workload])
    services.create_missing(pods, [item for item in others if item["kind"] == manifests.CLAIM])
    deployment.adjust(project, [workload], {})
    isolated = {policy.metadata.name for policy in pods.find_all(NetworkPolicy)}
    whole = project.with_services(project.services | project.inactive)
    relevant = [other for other in whole.services if other == name or object_name(other) in isolated]
    specs = [network_policy(whole, other, object_name) for other in relevant]
    policies = manifests.one_off_policies(pod_name, object_name(name), filter(None, specs), isolated)
    return [*manifests.one_off_objects(pod_name, workload, others), *policies]


def _create(pods: PodProject, documents: Sequence[Document], cleanup: ExitStack) -> None:
    """Create the objects in reverse order, and register their deletion with ``cleanup``."""
    assign_namespaces(documents, pods.copy.namespace, None)
    for document in reversed(documents):
        created = run_blocking(pods.client.create(pods.objects.to_manifest(document, None).obj))
        cleanup.callback(_delete, pods, created)


def _delete(pods: PodProject, obj: ApiObject) -> None:
    with suppress(errors.Unavailable):  # 'ctl dev --down' deletes it later
        run_blocking(pods.objects.delete(obj))
        run_blocking(pods.objects.wait_until_gone(obj))  # the next command may need its name or its ports


def _wait_until_started(pods: PodProject, name: str) -> Pod:
    deadline = time.monotonic() + services.START_S
    while True:
        pod = run_blocking(pods.client.get(Pod, name, pods.copy.namespace))
        state = status_of(pod).state
        if state.HasField("running") or state.terminated.reason in ("Completed", "Error", "OOMKilled"):
            return pod
        states = [status.state for status in all_statuses(pod)]
        # A mount may fail only because the kubelet has not seen a new claim yet.
        has_failed = pod.status.phase == "Failed" or any(item.waiting.reason not in STARTING for item in states)
        if has_failed or time.monotonic() > deadline:
            messages = [item.waiting.message or item.terminated.message for item in states]
            # The sandbox of every failed pod is stopped, so its condition would hide the real cause.
            conditions = (item for item in pod.status.conditions if item.type != "PodReadyToStartContainers")
            messages += [pod.status.message, *(condition.message for condition in conditions)]
            fail(f"the pod {name} did not start: {next(filter(None, messages), 'no node has run it')}")
        time.sleep(POLL_S)
