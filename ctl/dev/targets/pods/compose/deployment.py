"""Makes a Compose project on pods behave as under Compose, with the same host, ports and start order.

This module adjusts the manifests before each apply, based on the state of the cluster and the host. Adjustments that
depend only on the Compose files are in ``ctl/projects/compose/local.py``.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from knarr.containers import interception
from knarr.control.api import meta
from knarr.control.api.serialization.documents import Document
from knarr.control.api.storage.claims import SELECTED_NODE
from knarr.control.client import Client, errors
from knarr.control.insight.interceptions import has_placeholder
from knarr.control.insight.progress import WAITING
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.listeners import observe
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import PROJECT, Key, add_metadata, key_of, template_of
from knarr.ctl.dev.targets.mounts import file_inode
from knarr.ctl.dev.targets.pods.compose import ports, protections
from knarr.ctl.dev.targets.pods.compose.image_configs import ImageConfigs
from knarr.ctl.dev.targets.pods.compose.volumes import ServiceVolumes
from knarr.ctl.dev.targets.pods.templates import REVISION, Version, Workload
from knarr.ctl.dev.targets.start_order import (
    COMPLETED,
    HEALTHY,
    HOLD_FIELDS,
    find_waiting,
    has_failed,
    is_program_healthy,
    meets_condition,
)
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.compose.security import lost_protections
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Pod
from knarr.rpc.blocking_client import run_blocking

WAITING_FOR_BUILD = "waiting for a build"
MOUNTED_FILES = "knarr.dev/mounted-files"
"""The pod annotation that lists the inode numbers of bind-mounted files.

When an editor replaces such a file, the annotation changes, and a new pod mounts the new file.
"""


class ComposeDeployment:
    """Adjusts the manifests generated from a Compose project before each apply.

    Call ``place`` before the pod templates are hashed, ``hold`` afterwards, and ``confirm`` after the apply. The
    methods raise ApiError and CtlError.
    """

    def __init__(self, context: Context, client: Client, pods_of: Callable[[str], list[Pod]], project: str) -> None:
        """Store the arguments. ``pods_of`` is a function that returns the pods with a given template hash."""
        self._context = context
        self._client = client
        self._pods_of = pods_of
        self._project = project
        settings = read_settings(context.layout)
        self._node = settings.node_name
        self._has_node_files = settings.node_files
        self._placed: Application | None = None
        self._taken: ports.Taken = {}
        self._unclaimed: set[str] = set()
        """The workloads that have not been applied yet, so that another project may still take their host ports."""
        self._unbuilt: set[str] = set()
        self._remote_claims: set[str] = set()
        self._inodes: dict[str, int] = {}
        self._workloads: dict[str, Workload] = {}
        self._waiting: dict[str, str] = {}
        images = ImageConfigs(context.ensure_runtime())
        self._volumes = ServiceVolumes(images, settings.keep_id)
        self._blocked: dict[str, str] = {}
        self._is_due = False
        self._tolerated = ""

    def claiming_ports(self, application: Application) -> AbstractContextManager[None]:
        """Return the lock to hold from ``place`` until the apply, so that two projects cannot take one host port."""
        has_ports = application.is_converted and ports.publishers(application.documents)
        return ports.exclusive() if has_ports else nullcontext()

    def place(
        self,
        application: Application,
        documents: list[Document],
        versions: Mapping[str, Version],
        checks_all: bool,
    ) -> None:
        """Pin the pods to this host's first node, add their volumes, and drop host ports that are already in use."""
        if not application.is_converted:
            self._placed = None
            return
        if checks_all or application is not self._placed:
            self.check_protections(application.project, documents)
            self._unclaimed = ports.publishers(documents)
            self._taken = {
                request: cause for request, cause in self._taken.items() if request.workload in self._unclaimed
            }
            run_blocking(self._inspect(documents))
        if self._unclaimed:
            run_blocking(self._check_ports(documents))
        self._placed = application
        ports.withdraw(documents, self._taken)
        self.adjust(application.project, documents, versions)
        for document in documents:
            if template_of(document) or document["kind"] == "PersistentVolumeClaim":
                add_metadata(document, "annotations", protections.TOLERATED, self._tolerated)

    def check_protections(self, project: Project, documents: Sequence[Document]) -> None:
        """Refuse the project's new settings that restrict access or protect data, if pods cannot enforce them."""
        deployed = []
        if documents and lost_protections(project.with_services(project.services | project.inactive)):
            namespace = key_of(documents[0]).namespace
            kinds: list[type[Any]] = [Deployment, Job, PersistentVolumeClaim]
            for kind in kinds:
                listing = self._client.list(kind, namespace, label_selector=f"{PROJECT}={self._project}")
                deployed += [item.metadata.annotations for item in run_blocking(listing).items]
        self._tolerated = protections.check(project, deployed)

    def adjust(self, project: Project, documents: list[Document], versions: Mapping[str, Version]) -> None:
        """Pin the pods to a node and add their volumes. Unlike ``place``, this does not access the cluster."""
        self._inodes = {}
        self._volumes.add_to(documents, project, versions)
        for document in documents:
            template = template_of(document)
            if template:
                self._pin_to_node(template)
                self._record_mounted_files(template)

    def hold(self, documents: Sequence[Document], workloads: Sequence[Workload], unbuilt: Collection[Key]) -> None:
        """Pause the workloads whose dependencies are not met. ``unbuilt`` lists workloads that still lack an image."""
        self._workloads = {workload.key.name: workload for workload in workloads}
        self._unbuilt = {key.name for key in unbuilt}
        applied = [workload for workload in workloads if workload.key not in unbuilt]
        blocked = self._volumes.find_blocked(applied) if self._placed else {}
        self._blocked = blocked | {key.name: WAITING_FOR_BUILD for key in unbuilt}
        self._waiting = self._find_waiting()
        for document in documents:
            key = key_of(document)
            if key.kind in HOLD_FIELDS and key.name in self._waiting:
                hold_field = HOLD_FIELDS[key.kind]
                document["spec"][hold_field] = True
                add_metadata(document, "annotations", WAITING, self._waiting[key.name])

    def confirm(self) -> dict[Key, str]:
        """Record that the documents were applied, and return why each paused workload waits."""
        self._is_due = False
        self._unclaimed &= self._unbuilt
        return {self._workloads[name].key: reason for name, reason in self._waiting.items()}

    def needs_apply(self, application: Application) -> bool:
        """Return whether the manifests must be reapplied, because a wait ended or a mounted file was replaced.

        The result is False if ``application`` has not been deployed yet.
        """
        if application is not self._placed:
            return False
        if not self._is_due:
            self._is_due = self._has_replaced_file() or self._has_wait_changed()
        return self._is_due or self._volumes.needs_apply()

    def _has_replaced_file(self) -> bool:
        # A missing file has the inode 0. It does not count, because a new pod would have no file to
        # mount.
        return any(file_inode(path) not in (0, inode) for path, inode in self._inodes.items())

    def _has_wait_changed(self) -> bool:
        return bool(self._waiting) and self._find_waiting() != self._waiting

    def _pin_to_node(self, template: Document) -> None:
        """Pin a pod to this host's first node, unless the pod has a volume on another node."""
        for volume in template["spec"].get("volumes", ()):
            claim = volume.get("persistentVolumeClaim")
            if claim and claim["claimName"] in self._remote_claims:
                return
        term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [self._node]}]}
        required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
        template["spec"]["affinity"] = {"nodeAffinity": required}

    def _record_mounted_files(self, template: Document) -> None:
        """Annotate a pod template with the inodes of its mounted host files, so that a new file replaces the pod."""
        volumes = template["spec"].get("volumes", ())
        paths = [volume["hostPath"]["path"] for volume in volumes if "hostPath" in volume]
        if paths and self._has_node_files:
            raise CtlError(
                f"cannot mount {paths[0]}, because the nodes of this cluster have their own files: "
                "use a cluster of 'ctl up' without --node-files"
            )
        inodes = {path: inode for path in paths if (inode := file_inode(path))}
        if inodes:
            text = " ".join(str(inode) for inode in inodes.values())
            add_metadata(template, "annotations", MOUNTED_FILES, text)
            self._inodes |= inodes

    async def _inspect(self, documents: Sequence[Document]) -> None:
        self._remote_claims = set()
        for document in documents:
            key = key_of(document)
            with suppress(errors.NotFound):
                if key.kind == "PersistentVolumeClaim":
                    await self._check_claim(key)
                elif key.kind == "Job":
                    await self._check_job(key)
                elif key.kind == "Deployment":
                    await self._check_deployment(key)

    async def _check_ports(self, documents: Sequence[Document]) -> None:
        taken = await ports.find_taken(self._context, self._client, documents, self._project, self._node)
        taken = {request: cause for request, cause in taken.items() if request.workload in self._unclaimed}
        for request, cause in taken.items():
            if self._taken.get(request) != cause:
                name = request.workload
                flag = f" -n {self._context.namespace}" if self._context.namespace else ""
                report_progress(
                    f"Warning: {name}: port {request.port} is not opened on this host, "
                    f"because {cause}, and start 'ctl dev' again. "
                    f"Until then, '{suggest('ctl url')} service/{name}{flag}' prints another address."
                )
        settled = {request: cause for request, cause in self._taken.items() if request.workload not in self._unclaimed}
        self._taken = settled | taken

    async def _check_claim(self, key: Key) -> None:
        """Record and warn about a claim whose volume is on another node, because its pods must run there."""
        claim = await self._client.get(PersistentVolumeClaim, key.name, key.namespace)
        node = claim.metadata.annotations.get(SELECTED_NODE, self._node)
        if node != self._node:
            self._remote_claims.add(key.name)
            warn(
                f"the volume {key.name} is on node {node}, so its services run there, and their ports are on that node"
            )

    async def _check_job(self, key: Key) -> None:
        """Delete a failed Job so that it runs again, as it would with ``compose up``."""
        job = await self._client.get(Job, key.name, key.namespace)
        is_own = job.metadata.labels.get(PROJECT) == self._project
        if is_own and job.status.failed and not job.status.active:
            await self._client.delete(Job, key.name, key.namespace, propagation="Background", uid=job.metadata.uid)
        else:
            self._volumes.observe(key.name, job.spec.template.metadata.annotations)

    async def _check_deployment(self, key: Key) -> None:
        live = await self._client.get(Deployment, key.name, key.namespace)
        if live.metadata.labels.get(PROJECT) == self._project:
            self._volumes.observe(key.name, live.spec.template.metadata.annotations)

    def _find_waiting(self) -> dict[str, str]:
        if not self._placed:
            return {}
        return find_waiting(self._placed.project, self._has_started, self._meets, self._blocked)

    def _has_started(self, name: str) -> bool:
        live = self._live(name)
        if live is None:
            return False
        is_on_hold = live.spec.suspend if isinstance(live, Job) else live.spec.paused
        return not is_on_hold

    def _meets(self, name: str, condition: str, is_required: bool) -> bool:
        workload = self._workloads[object_name(name)]
        pods = self._pods_of(workload.revision)
        if not pods and workload.key.kind == "Job":  # its pod may have been deleted
            live = self._live(name)
            return live is not None and meta.condition_is(live.status.conditions, "Complete")
        if not is_required and self._placed:
            service = self._placed.project.services[name]
            if has_failed(pods, service):
                if not meets_condition(pods, 1, COMPLETED):
                    warn(f"the optional dependency {name} failed to start")
                return True
        if condition == HEALTHY:
            pods = [pod for pod in pods if not self._awaits_program(name, pod)]
        return meets_condition(pods, workload.replicas, condition)

    def _awaits_program(self, name: str, pod: Pod) -> bool:
        """Return whether a pod is still waiting for the host program of ``--local`` to become healthy.

        Pod readiness does not show this, because an intercepted pod is ready before the program starts.
        """
        if pod.status.reason != interception.REASON or not self._placed:
            return has_placeholder(pod)
        observed = run_blocking(observe(pod, [self._context.ensure_runtime()]))
        return not is_program_healthy(self._placed.project.services[name], observed.ports or ())

    def _live(self, name: str) -> Deployment | Job | None:
        """Return a service's Deployment or Job, or None if the object is missing or outdated."""
        workload = self._workloads[object_name(name)]
        key = workload.key
        live: Deployment | Job
        try:
            if key.kind == "Job":
                live = run_blocking(self._client.get(Job, key.name, key.namespace))
            else:
                live = run_blocking(self._client.get(Deployment, key.name, key.namespace))
        except errors.NotFound:
            return None
        revision = live.spec.template.metadata.annotations.get(REVISION)
        return live if revision == workload.revision else None
