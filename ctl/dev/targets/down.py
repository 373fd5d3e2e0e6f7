"""Implements ``ctl dev --down``."""

import re
import time
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

from knarr.containers.dev_projects import remove_record
from knarr.control.api.meta import ApiObject, is_deleting
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.plan.placement import ENGINE, PODS
from knarr.ctl.dev.project.application import Application, load_application, load_compose_project
from knarr.ctl.dev.project.choice import Selection, describe_files
from knarr.ctl.dev.project.documents import PROJECT, key_of
from knarr.ctl.dev.targets.existing import find_engine, find_project
from knarr.ctl.dev.targets.https import delete_aliases
from knarr.ctl.dev.targets.pods.helm.ownership import uninstall
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, has_data, key_of_object
from knarr.ctl.dev.targets.pods.tracker import workload_name
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.markers import PART_OF, STATUS_PREFIX
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import Origin, image_owner
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.images import Images
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import run_blocking

WORKLOADS = ("Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob", "Pod")
WAIT_S = 60
"""How long ``--down`` waits in total, which is twice the default grace period of a pod."""


def take_down(
    context: Context, objects: Objects, origin: Origin, selection: Selection, with_claims: bool, place: str
) -> None:
    """Delete what ``ctl dev`` has deployed for the project.

    ``place`` limits this to the Kubernetes objects (``PODS``) or to the Compose engine's containers (``ENGINE``). If it
    is empty, both are deleted. ``with_claims`` also deletes the volumes.
    """
    client = objects.client
    engine = find_engine(context, origin)
    was_on_engine = False
    if place != PODS:
        if engine:
            was_on_engine = engine.remove_all(find_project(selection), with_claims)
        run_blocking(delete_aliases(client, objects.project))
    on_pods = []
    if place != ENGINE:
        uninstall_releases = partial(uninstall, client, objects, context.layout.kubeconfig)
        on_pods = run_blocking(objects.delete_all(with_claims, uninstall_releases))
        if with_claims or not any(map(has_data, on_pods)):  # there are no old claims to move
            remove_record(context.layout.state_dir, objects.project)
    if not was_on_engine and not on_pods:
        report_progress("No objects were created by 'ctl dev' from this directory in this namespace.")
    # Pods and the Compose engine share one image store, so an image is kept if either of them uses it, regardless of
    # --run-on.
    used = run_blocking(objects.images_in_use())
    if engine:
        used = used | engine.images_in_use()
    Images(context).remove_pinned(used, image_owner(objects.project))
    if place != ENGINE:
        run_blocking(_wait_for_deletion(objects, on_pods))


async def _wait_for_deletion(objects: Objects, found: Iterable[ApiObject]) -> None:
    """Wait until the pods of the deleted workloads in ``found`` are gone, and then until other deletions finish.

    For example, a PersistentVolumeClaim is removed only after the last pod that uses it.
    """
    remaining = await objects.own_objects()
    gone = set(map(key_of_object, found)) - {key_of_object(obj) for obj in remaining if not is_deleting(obj)}
    workloads = {(key.namespace, key.name) for key in gone if key.kind in WORKLOADS}
    pods = (await objects.client.list(Pod, label_selector=f"{PROJECT}={objects.project}")).items
    # The garbage collector may not have reached the pods of a deleted workload yet.
    stopping = [pod for pod in pods if is_deleting(pod) or (pod.metadata.namespace, workload_name(pod)) in workloads]
    left = {key_of_object(obj): obj for obj in (*stopping, *filter(is_deleting, remaining))}
    if left:
        report_progress(f"Waiting up to {WAIT_S} seconds for {', '.join(map(str, left))}. Ctrl-C ends only the wait.")
    deadline = time.monotonic() + WAIT_S
    for obj in left.values():
        try:
            await objects.wait_until_gone(obj, deadline - time.monotonic())
        except CtlError as err:  # the cluster completes the deletion without this command
            warn(str(err))


def require_same_project(context: Context, objects: Objects, origin: Origin, selection: Selection) -> None:
    """Raise CtlError unless the files given to ``--down -f`` match the application deployed from this directory."""
    marked = run_blocking(objects.find_marked())
    engine = find_engine(context, origin)
    marks = {mark for _, mark in marked} | (engine.find_marks() if engine else set())
    directories = [mark.directory for mark in marks if mark.origin]
    problem = find_other_directory(selection.files, origin.directory, directories)
    names = engine.find_names(()) if engine else set()
    if not problem and names:
        project = load_compose_project(selection, origin.directory, set())
        if others := names - ({project.name, f"{project.name}-{origin.namespace}"} if project else set()):
            problem = f"does not define the Compose project {min(others)}, which runs from this directory"
    own = [obj for obj, mark in marked if mark.project == objects.project and not obj.metadata.ownerReferences]
    own = [obj for obj in own if not obj.metadata.name.startswith(STATUS_PREFIX)]
    # A project on the Compose engine is not compared with the cluster, because it has only a few Services there, and
    # may not be convertible to manifests.
    if not problem and (not names or any(map(_is_essential, own))):
        with KindDiscovery(context):
            release = Release(context.layout.kubeconfig, origin.namespace)
            problem = find_undefined(load_application(selection, origin.directory, set(), release), own)
    if problem:
        fail(
            f"nothing was deleted, because {describe_files(selection.files)} {problem}.\n"
            "To delete an application, omit -f and -k, in the directory where you ran 'ctl dev'."
        )


def find_other_directory(files: Sequence[str], directory: Path, deployed_from: Iterable[Path]) -> str:
    """Check whether any of ``files`` may belong to a project other than the one in ``directory``.

    If so, return a phrase for an error message, such as "is outside this directory". Otherwise return an empty string.
    """
    paths = [(directory / name).resolve() for name in files if "://" not in name]
    if not all(path.is_relative_to(directory) for path in paths):
        return "is outside this directory"
    for other in deployed_from:
        if directory in other.parents and any(path.is_relative_to(other) for path in paths):
            return f"belongs to the application in {other}"
    return ""


def find_undefined(application: Application, deployed: Sequence[ApiObject]) -> str:
    """Check that ``application`` defines the workloads in ``deployed``, and the objects there that hold data.

    Return a phrase for an error message about the first undefined object, or an empty string if the check passes.
    """
    # Other objects may have generated names, so they are compared only if no workload or data is deployed.
    essential = [obj for obj in deployed if _is_essential(obj)]
    undefined = [obj for obj in essential or deployed if not _is_defined(obj, application)]
    if not undefined or (not essential and len(undefined) < len(deployed)):
        return ""
    return f"does not define {key_of_object(undefined[0])}, which was deployed from this directory"


def _is_essential(obj: ApiObject) -> bool:
    return key_of_object(obj).kind in WORKLOADS or has_data(obj)


def _is_defined(obj: ApiObject, application: Application) -> bool:
    if application.is_compose:  # as in Compose, the project's name identifies the application
        return obj.metadata.labels.get(PART_OF) == object_name(application.project.name)
    if obj.metadata.annotations.get("meta.helm.sh/release-name") in {item.name for item in application.releases}:
        return True
    kind, _, name = key_of_object(obj)
    keys = [key_of(document) for document in application.documents]
    stateful_sets = [key.name for key in keys if key.kind == "StatefulSet" and kind == CLAIM]
    is_set_claim = any(re.fullmatch(rf".+-{re.escape(owner)}-\d+", name) for owner in stateful_sets)
    return is_set_claim or any((key.kind, key.name) == (kind, name) for key in keys)
