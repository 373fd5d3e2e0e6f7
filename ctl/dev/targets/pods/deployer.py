"""Deploys the objects of a plan with the current images: manifests directly, and charts by helm.

A workload whose image waits for a build is left as it is, so one failed build does not delay the
others.
"""

from collections.abc import Collection, Sequence
from copy import deepcopy

from knarr.control.api.serialization.documents import Document
from knarr.control.insight.progress import WAITING
from knarr.ctl.client.context import Context
from knarr.ctl.dev.plan.exposure import add_local_aliases
from knarr.ctl.dev.plan.plan import Plan, Request
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import (
    SKAFFOLD,
    WEBHOOK_KINDS,
    Key,
    add_metadata,
    chart_of,
    containers_of,
    key_of,
    name_empty_images,
    template_of,
)
from knarr.ctl.dev.project.selection import providers, selects
from knarr.ctl.dev.targets.pods.compose.deployment import WAITING_FOR_BUILD, ComposeDeployment
from knarr.ctl.dev.targets.pods.helm.ownership import check_release
from knarr.ctl.dev.targets.pods.helm.releases import Progress, Releases
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import require_updatable
from knarr.ctl.dev.targets.pods.supplies import supply
from knarr.ctl.dev.targets.pods.templates import Workload, insert_references, prepare
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.dev.targets.pods.versions import Versions
from knarr.ctl.projects.watch.images import Images
from knarr.rpc.blocking_client import run_blocking


class Deployer:
    """Call ``prepare`` with each plan, and then ``apply`` for each new version.

    Both raise CtlError and ApiError.
    """

    def __init__(self, context: Context, objects: Objects, pods: Pods, images: Images, versions: Versions) -> None:
        self._project = objects.project
        self._images = images
        self._versions = versions
        self._applier = Applier(objects)
        self._compose = ComposeDeployment(context, objects.client, pods, objects.project)
        self.releases = Releases(objects.client, objects, pods, self._prepare_release)
        self.plan: Plan | None = None
        self.applied: Progress | None = None
        """What was last applied without helm."""
        self.held: Collection[str] = ()
        """The services that wait for a build."""
        self.needs_check = False
        """Whether the next apply compares all objects with the cluster, even unchanged ones."""

    @property
    def workloads(self) -> list[Workload]:
        """The current workloads, without Helm's hooks."""
        applied = self.applied.workloads if self.applied else []
        return applied + self.releases.workloads()

    def progress(self) -> Progress:
        """What to report of the manifests and the releases together."""
        applied = self.applied or Progress([], [], {})
        released = self.releases.progress()
        return Progress(
            workloads=applied.workloads + released.workloads,
            documents=applied.documents + released.documents,
            waiting=applied.waiting | released.waiting,
        )

    def prepare(self, plan: Plan, held: Collection[str], checks_all: bool) -> None:
        """Continue with a plan, which may be the current one."""
        application = plan.application
        if checks_all and not self.applied:
            defined = {key_of(document) for document in plan.defined_objects}
            run_blocking(self._applier.recover(application.documents, defined))
        if plan is not self.plan:
            self.releases.reset(plan, self._applier.has_found_charts)
        self.plan = plan
        self.held = held
        self.needs_check |= checks_all

    def apply(self) -> bool:
        """Apply the manifests, and have helm deploy the releases.

        Returns False if all of that waits for a build.
        """
        plan = self._require_plan()
        versions = self._versions.current()
        application = plan.application
        documents = deepcopy(application.documents)
        held = objects_of(application, self.held)
        if _has_webhook(documents):  # without its server, it could reject that server
            never_built = set(self.held) - versions.keys()
            if objects_of(application, never_built):
                return False
            held = []  # they keep their previous images
        held_keys = {key_of(document) for document in held}
        in_charts = {key_of(document) for document in plan.defined_objects if chart_of(document)}
        kept = held_keys | in_charts
        self._applier.kept = kept

        self._compose.place(application, documents, versions, self.needs_check)
        workloads = self._prepare(documents)
        self._compose.hold(documents, workloads, kept)
        documents = [document for document in documents if key_of(document) not in kept]
        for document in documents:
            if selects(document, held):
                add_metadata(document, "annotations", WAITING, WAITING_FOR_BUILD)
        workloads = [workload for workload in workloads if workload.key not in kept]
        workloads += self._applied_workloads(held_keys - in_charts)

        run_blocking(self._applier.apply(documents, application.is_converted, self.needs_check))
        waiting = self._compose.confirm()
        self.applied = Progress(workloads, documents, waiting)
        self.needs_check = False
        self.releases.request(versions, self.held)
        return True

    def apply_postponed(self) -> None:
        """Try the objects whose webhook did not respond."""
        run_blocking(self._applier.apply_postponed())

    def needs_apply(self) -> bool:
        """Whether a Compose service has finished waiting, or a file that it mounts was replaced."""
        return self._compose.needs_apply(self._require_plan().application)

    def _require_plan(self) -> Plan:
        if self.plan is None:
            raise RuntimeError("prepare must be called first")
        return self.plan

    def _applied_workloads(self, keys: Collection[Key]) -> list[Workload]:
        if not self.applied:
            return []
        return [workload for workload in self.applied.workloads if workload.key in keys]

    def _prepare(self, documents: Sequence[Document], settings: Sequence[Document] = ()) -> list[Workload]:
        """Change ``documents`` in place.

        Their pods may also use the ConfigMaps and Secrets among ``settings``.
        """
        application = self._require_plan().application
        versions = self._versions.current()
        if not application.is_converted:
            name_empty_images(documents)
            add_local_aliases(documents)
            self._prefer_local_images(documents)
            insert_references(documents, application.builders, versions)
        all_documents = [*settings, *documents]
        workloads = prepare(all_documents, self._project, application.service_of, versions)
        if application.pipeline:
            for document in documents:
                add_metadata(document, "annotations", SKAFFOLD, "true")
        return workloads

    def _prepare_release(self, documents: Sequence[Document]) -> list[Workload]:
        applied = self.applied.documents if self.applied else ()
        settings = [document for document in applied if not template_of(document)]
        return self._prepare(documents, settings)

    def _prefer_local_images(self, documents: Sequence[Document]) -> None:
        """An image that was built on this host cannot be pulled, whatever the pull policy is."""
        for document in documents:
            template = template_of(document)
            if not template:
                continue
            for container in containers_of(template):
                if not container.get("image"):
                    continue
                image = self._images.find(container["image"])
                if image and image.is_local and container.get("imagePullPolicy") != "Never":
                    container["imagePullPolicy"] = "IfNotPresent"


async def admit(objects: Objects, plan: Plan, request: Request) -> None:
    """Raise CtlError if a plan would change another owner's object or replace data. Otherwise supply its needs.

    This comes before any write, and includes the objects that still wait for a build. Otherwise a part of a refused
    project, such as its migration, could run.
    """
    application = plan.application
    for document in application.documents:
        if not chart_of(document):
            live = await objects.find(document)
            objects.check_owner(document, live, application.is_converted)
            await objects.check_claims(document, live)
            await require_updatable(objects, document, live)
    for number, release in enumerate(application.releases, 1):
        await check_release(objects, release, [item for item in application.documents if chart_of(item) == str(number)])
    await objects.ensure_namespace(request.release.namespace)
    await supply(objects, plan, request.selection.object_values)


def objects_of(application: Application, services: Collection[str]) -> list[Document]:
    """The objects that need the image of one of ``services``."""
    if not services:
        return []
    found = []
    for document in application.documents:
        needed = providers(application, [document])
        if not needed.isdisjoint(services):
            found.append(document)
    return found


def _has_webhook(documents: Sequence[Document]) -> bool:
    """Whether one of the manifests, as opposed to a chart, registers an admission webhook."""
    manifests = [document for document in documents if not chart_of(document)]
    return any(document["kind"] in WEBHOOK_KINDS for document in manifests)
