"""Copies the data of a Compose project's old claims into its volumes.

Theory of operation
-------------------

A project has old claims only if it has a record (``knarr/containers/dev_projects.py``). The move has four steps:

1. Decide what to do with each claim. A refusal comes before anything has changed.
2. Delete the project's workloads and their other objects, except for the claims, and wait for the pods to exit.
3. Decide again, since the pods may have written more, and copy each claim (``ctl/local/backup/volume_copies.py``).
4. Remove the record. If some claims have no volume in the Compose files, list these claims in the record instead.

No service starts before step 4, and the other steps can be repeated, so the next command completes an interrupted move.
The claims are never changed.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from knarr.containers.dev_projects import DIRECTORY, PROJECT_LABEL, Record, read_records, remove_record, write_record
from knarr.control.api.meta import is_deleting
from knarr.control.api.storage.claims import node_of, used_by
from knarr.control.client import Client, errors
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import Client as Engine
from knarr.ctl.lib.errors import fail
from knarr.ctl.local.backup import volume_archives, volume_copies
from knarr.ctl.local.state.lock import locked_directory
from knarr.ctl.projects.cluster import needs_start, start_cluster
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.engine.containers import containers_of
from knarr.ctl.projects.engine.resources import labeled_body
from knarr.ctl.projects.markers import MOUNT, MOVED_CLAIM, PART_OF
from knarr.ctl.projects.names import anonymous_claim, object_name
from knarr.ctl.projects.old_claims.decisions import Action, Destination, Facts, decide, find_destination, is_compose_pod
from knarr.ctl.projects.origin import ORIGIN, Origin, read_identity
from knarr.ctl.projects.ownership import Mark, Verdict
from knarr.ctl.projects.ownership import decide as decide_owner
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.rpc.blocking_client import run_blocking

STOP_S = 120
"""How long the pods may take to exit after their grace periods."""
POLL_S = 0.1


class Step(NamedTuple):
    """The decision for one claim. ``source`` is the claim's directory, or None if it has none on this host."""

    claim: str
    source: Path | None
    destination: Destination
    action: Action


def move_data(context: Context, engine: Engine, project: Project, identity: str) -> None:
    """Move the old claims of the project whose ID is ``identity``, unless that is done. Raises CtlError, ApiError."""
    state_dir = context.layout.state_dir
    with locked_directory(state_dir / DIRECTORY):
        record = read_records(state_dir).get(identity)
        if not record:
            return
        if record.postponed and not any(find_destination(project, claim, {}) for claim in record.postponed):
            return
        local = _local(context)
        if needs_start(local):
            start_cluster(local, is_verbose=False)
        with _connected(local) as cluster:
            _Move(context, cluster, engine, project, identity, record).run()


def require_clear_owner(context: Context, identity: str, record: Record, directory: Path) -> None:
    """Raise CtlError if a recorded project whose directory is gone may be the one that is now in ``directory``."""
    local = _local(context)
    if not needs_start(local):
        with _connected(local) as cluster:
            _check_owner(_list(cluster, PersistentVolumeClaim, identity, record), record, directory)


def record_old_pods(state_dir: Path, cluster: Client, identity: str, origin: Origin) -> None:
    """Record a project that is on pods, if it has no record, as after knarr 0.5. Raises ApiError."""
    if identity in read_records(state_dir):
        return
    page = run_blocking(cluster.list(Deployment, origin.namespace, label_selector=f"{PROJECT_LABEL}={identity}"))
    for deployment in page.items:
        if is_compose_pod(deployment.spec.template) and (name := deployment.metadata.labels.get(PART_OF)):
            write_record(state_dir, identity, Record(name, str(origin.directory), origin.namespace))


def _local(context: Context) -> Context:
    """Return a context for the cluster in the state directory, whichever cluster the user has selected."""
    return Context(state_dir=context.state_dir, config=context.layout.config)


@contextmanager
def _connected(context: Context) -> Iterator[Client]:
    cluster = context.client(blocking=True)
    try:
        yield cluster
    finally:
        run_blocking(cluster.aclose())


def _list(cluster: Client, kind: Any, identity: str, record: Record) -> list[Any]:
    """Return a project's objects of one kind that were converted from a Compose file."""
    selector = f"{PROJECT_LABEL}={identity},{PART_OF}={object_name(record.name)}"
    page = run_blocking(cluster.list(kind, record.namespace, label_selector=selector))
    return [obj for obj in page.items if not is_deleting(obj)]


def _check_owner(objects: Sequence[Any], record: Record, directory: Path) -> None:
    """Raise CtlError if only ``ctl dev`` can settle whether the objects belong to the project in ``directory``."""
    for obj in objects:
        mark = Mark(obj.metadata.labels[PROJECT_LABEL], obj.metadata.annotations.get(ORIGIN, ""))
        identities = {path: read_identity(path) for path in (directory, mark.directory)}
        verdict, reason = decide_owner(mark, Origin(directory, record.namespace), identities)
        if verdict not in (Verdict.OURS, Verdict.FOREIGN):
            fail(
                f"the project {record.name} has data on pods from {record.directory}, and {reason}: "
                f"run '{suggest('ctl dev')} -n {record.namespace}' in {directory} first"
            )


class _Move:
    """The move of one project."""

    def __init__(
        self, context: Context, cluster: Client, engine: Engine, project: Project, identity: str, record: Record
    ) -> None:
        self._layout = context.layout
        self._cluster = cluster
        self._engine = engine
        self._project = project
        self._identity = identity
        self._record = record
        self._flags = f"-n {record.namespace}"

    def run(self) -> None:
        record = self._record
        claims = self._list(PersistentVolumeClaim)
        if record.postponed is not None:
            claims = [claim for claim in claims if claim.metadata.name in record.postponed]
        workloads = [*self._list(Deployment), *self._list(Job)]
        _check_owner(claims, record, Path(record.directory))
        if not all(is_compose_pod(workload.spec.template) for workload in workloads):
            remove_record(self._layout.state_dir, self._identity)
            warn("'ctl dev' runs this project from manifests, which keep its claims. Its containers get separate data")
            return
        self._plan(claims)
        self._stop_pods(workloads, {claim.metadata.name for claim in claims})
        steps = self._plan(claims)
        for step in steps:
            if step.action is Action.COPY and step.source:
                self._copy(step, step.source)
        self._finish(steps)

    def _list(self, kind: Any) -> list[Any]:
        return _list(self._cluster, kind, self._identity, self._record)

    def _data_of(self, destination: Destination) -> Path:
        return self._layout.volumes / destination.name / "_data"

    def _plan(self, claims: Sequence[PersistentVolumeClaim]) -> list[Step]:
        """Decide what to do with each claim. Raises CtlError if one cannot be moved."""
        volumes = {volume["Name"]: volume for volume in self._engine.list_volumes()}
        running = {mount.get("Name") for item in self._engine.list_containers() for mount in item["Mounts"] or ()}
        anonymous = self._anonymous_volumes()
        steps = []
        for claim in claims:
            name = claim.metadata.name
            source = self._directory_of(claim)
            destination = find_destination(self._project, name, anonymous) or Destination("")
            target = self._data_of(destination)
            definition = self._project.model["volumes"].get(destination.key)
            existing = volumes.get(destination.name)
            has_options = bool((definition and definition.get("driver_opts")) or (existing and existing.get("Options")))
            paths = [*([source] if source else ()), *([target] if existing and not has_options else ())]
            filled = volume_archives.transfer(volume_archives.FIND_FILLED, self._layout, {path: path for path in paths})
            facts = Facts(
                has_volume=bool(destination.name),
                claim_has_data=str(source) in filled if source else bool(claim.spec.volumeName),
                is_reachable=bool(source) and not has_options,
                volume_has_data=str(target) in filled,
                is_copied=bool(source and existing and volume_copies.is_copy(source, target)),
                is_running=destination.name in running,
            )
            steps.append(Step(name, source, destination, decide(facts)))
        if problems := [problem for step in steps if (problem := self._format_refusal(step))]:
            fail("\n".join([f"cannot move the project {self._record.name} from pods to the engine.", *problems]))
        return steps

    def _directory_of(self, claim: PersistentVolumeClaim) -> Path | None:
        if not claim.spec.volumeName:
            return None
        volume = run_blocking(self._cluster.get(PersistentVolume, claim.spec.volumeName))
        path = Path(volume.spec.persistentVolumeSource.local.path)
        return path if node_of(volume) and os.path.isdir(path) else None  # noqa: PTH112 - Path may raise

    def _anonymous_volumes(self) -> dict[str, str]:
        """Return the project's volumes on the engine, keyed by the names that claims for their paths would have."""
        found = {}
        for volume in self._engine.list_volumes(filters={"label": [f"{labels.PROJECT}={self._project.name}", MOUNT]}):
            service, _, path = volume["Labels"][MOUNT].partition(":")
            found[anonymous_claim(service, path)] = volume["Name"]
        for container in containers_of(self._engine, self._project.name):
            for mount in container.summary["Mounts"] or ():
                if mount.get("Name") and not container.is_one_off:
                    found[anonymous_claim(container.service, mount["Destination"])] = mount["Name"]
        return found

    def _format_refusal(self, step: Step) -> str:
        """Return why a claim cannot be moved and what the user can do, or "" if nothing prevents its move."""
        claim = step.claim
        volume = step.destination.name
        down = f"ctl compose -p {self._project.name} down"
        selector = f"-l {PROJECT_LABEL}={self._identity}"
        discard = suggest(f"ctl delete deployments,jobs,pods {selector} {self._flags} && ctl delete pvc {claim}")
        discard += f" {self._flags}"
        if step.action is Action.CONFLICT:
            return (
                f"Both the claim {claim} and the volume {volume} have data. To keep only the claim's data, run:\n"
                f"  {suggest(f'{down} && ctl container volume rm {volume}')}\n"
                f"To keep only the volume's data, run:\n  {discard}"
            )
        if step.action is Action.IN_USE:
            return f"A container is using the empty volume {volume}. Stop it, for example with '{suggest(down)}'."
        if step.action is Action.UNREACHABLE:
            cause = f"the volume {volume} has driver options" if step.source else "it is not stored on this host"
            return (
                f"The claim {claim} cannot be copied, because {cause}. "
                f"Save its files{f' from {step.source}' if step.source else ''}, and then delete it with:\n  {discard}"
            )
        return ""

    def _stop_pods(self, workloads: Sequence[Any], claims: set[str]) -> None:
        """Delete the project's objects, except for the claims, and wait until its pods have exited."""
        pods = self._find_pods(claims)
        for pod in pods:
            if not is_compose_pod(pod) or pod.metadata.labels.get(PROJECT_LABEL) != self._identity:
                fail(
                    f"cannot move the project {self._record.name} to the engine, because the pod {pod.metadata.name} "
                    f"in the namespace {self._record.namespace} uses one of its claims: delete that pod first"
                )
        if pods:
            report_progress(f"Stopping the pods of {self._record.name}, because Compose projects now run on the engine")
        others = [obj for kind in (Service, NetworkPolicy, ConfigMap, Secret) for obj in self._list(kind)]
        for obj in workloads:
            self._delete(obj)
        grace_s = max((pod.spec.terminationGracePeriodSeconds for pod in pods), default=0)
        deadline = time.monotonic() + grace_s + STOP_S
        while pods := self._find_pods(claims):
            for pod in pods:
                if is_compose_pod(pod) and not is_deleting(pod):  # the pods of 'ctl compose run' have no workload
                    self._delete(pod)
            if time.monotonic() > deadline:
                name = pods[0].metadata.name
                fail(f"the pod {name} has not stopped: see '{suggest('ctl why')} pod/{name} {self._flags}'")
            time.sleep(POLL_S)
        for obj in others:  # the pods may need them to shut down
            self._delete(obj)

    def _find_pods(self, claims: set[str]) -> list[Pod]:
        """Return the project's Compose pods, and any other pod that uses one of the claims."""
        pods = run_blocking(self._cluster.list(Pod, self._record.namespace)).items
        return [
            pod
            for pod in pods
            if claims.intersection(used_by(pod))
            or (is_compose_pod(pod) and pod.metadata.labels.get(PROJECT_LABEL) == self._identity)
        ]

    def _delete(self, obj: Any) -> None:
        name, namespace, uid = obj.metadata.name, obj.metadata.namespace, obj.metadata.uid
        with suppress(errors.NotFound):
            run_blocking(self._cluster.delete(type(obj), name, namespace, propagation="Background", uid=uid))

    def _copy(self, step: Step, source: Path) -> None:
        name, key = step.destination
        report_progress(f"Copying the claim {step.claim} to the volume {name if key else name[:12]}")
        body: dict[str, Any] = {"Name": name, "Labels": {labels.PROJECT: self._project.name, MOVED_CLAIM: step.claim}}
        if key:
            body = labeled_body(self._project, "volumes", key)
        # The volume belongs to 'ctl dev', as the claim did. An existing volume keeps its labels.
        origin = Origin(Path(self._record.directory), self._record.namespace)
        owner = {PROJECT_LABEL: self._identity, ORIGIN: origin.annotation()}
        self._engine.create("/volumes/create", body | {"Labels": {**body["Labels"], **owner}})
        volume_archives.transfer(volume_archives.COPY, self._layout, {source: self._data_of(step.destination)})

    def _finish(self, steps: Sequence[Step]) -> None:
        postponed = [step.claim for step in steps if step.action is Action.POSTPONE]
        done = [step for step in steps if step.action is not Action.POSTPONE]
        if postponed:
            write_record(self._layout.state_dir, self._identity, self._record._replace(postponed=postponed))
            warn(
                f"these Compose files define no volume for the claims {', '.join(postponed)}. "
                "Their data is moved when you start the project with files that do"
            )
        else:
            remove_record(self._layout.state_dir, self._identity)
        for step in done:
            if step.destination.name:
                volume_copies.forget(self._data_of(step.destination))
        if done:
            command = suggest(f"ctl delete pvc {' '.join(step.claim for step in done)} {self._flags}")
            report_progress(
                f"The data of {self._record.name} is now in the engine's volumes. "
                f"When you have checked it, delete the old claims with:\n  {command}"
            )
