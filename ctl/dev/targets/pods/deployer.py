"""Deploys a plan to the cluster, applying manifests directly and installing charts with Helm.

A workload whose image is not built yet is left unchanged, so that one failed build does not delay the other workloads.
"""

from collections.abc import Collection, Sequence
from copy import deepcopy

from knarr.control.api.serialization.documents import Document
from knarr.control.insight.progress import WAITING
from knarr.ctl.dev.plan.exposure import add_local_aliases
from knarr.ctl.dev.plan.plan import Plan, Request
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import (
    SKAFFOLD,
    WEBHOOK_KINDS,
    add_metadata,
    chart_of,
    containers_in,
    key_of,
    name_empty_images,
    template_of,
)
from knarr.ctl.dev.project.selection import providers, selects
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

WAITING_FOR_BUILD = "waiting for a build"


class Deployer:
    """Deploys an application's manifests and Helm releases. The methods raise CtlError and ApiError.

    Call ``prepare`` to set the plan, and then ``apply`` whenever an image changes.
    """

    def __init__(self, objects: Objects, pods: Pods, images: Images, versions: Versions) -> None:
        self._project = objects.project
        self._images = images
        self._versions = versions
        self._applier = Applier(objects)
        self.releases = Releases(objects.client, objects, pods, self._prepare_release)
        self.plan: Plan | None = None
        self.applied: Progress | None = None
        """The manifests and workloads that were last applied, excluding Helm releases."""
        self.held: Collection[str] = ()
        """The services that cannot be deployed until an image build finishes."""
        self.needs_check = False
        """Whether the next apply compares all objects with the cluster, even unchanged ones."""

    @property
    def workloads(self) -> list[Workload]:
        """The current workloads, without Helm's hooks."""
        applied = self.applied.workloads if self.applied else []
        return applied + self.releases.workloads()

    def progress(self) -> Progress:
        """Return the combined deployment progress of the manifests and the Helm releases."""
        applied = self.applied or Progress([], [], {})
        released = self.releases.progress()
        return Progress(
            workloads=applied.workloads + released.workloads,
            documents=applied.documents + released.documents,
            waiting=released.waiting,
        )

    def prepare(self, plan: Plan, held: Collection[str], checks_all: bool) -> None:
        """Set the plan for the next ``apply``. ``held`` lists the services that are waiting for a build."""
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
        """Apply the manifests and schedule the Helm releases. Return False if everything must wait for a build."""
        plan = self._require_plan()
        versions = self._versions.current()
        application = plan.application
        documents = deepcopy(application.documents)
        held = objects_of(application, self.held)
        if _has_webhook(documents):  # a webhook without its backend could reject the backend's own pods
            never_built = set(self.held) - versions.keys()
            if objects_of(application, never_built):
                return False
            held = []  # they keep their previous images
        held_keys = {key_of(document) for document in held}
        in_charts = {key_of(document) for document in plan.defined_objects if chart_of(document)}
        kept = held_keys | in_charts
        self._applier.kept = kept

        workloads = self._prepare(documents)
        documents = [document for document in documents if key_of(document) not in kept]
        for document in documents:
            if selects(document, held):
                add_metadata(document, "annotations", WAITING, WAITING_FOR_BUILD)
        workloads = [workload for workload in workloads if workload.key not in kept]
        if self.applied:
            workloads += [workload for workload in self.applied.workloads if workload.key in held_keys - in_charts]

        run_blocking(self._applier.apply(documents, self.needs_check))
        self.applied = Progress(workloads, documents, {})
        self.needs_check = False
        self.releases.request(versions, self.held)
        return True

    def apply_postponed(self) -> None:
        """Retry the objects that were postponed because a webhook did not respond."""
        run_blocking(self._applier.apply_postponed())

    def _require_plan(self) -> Plan:
        if self.plan is None:
            raise RuntimeError("prepare must be called first")
        return self.plan

    def _prepare(self, documents: Sequence[Document], settings: Sequence[Document] = ()) -> list[Workload]:
        """Insert the built images and tracking metadata into ``documents``, and return their workloads.

        ``settings`` holds additional ConfigMaps and Secrets that the pods may use.
        """
        application = self._require_plan().application
        versions = self._versions.current()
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
        """Use the IfNotPresent pull policy for locally built images, which no registry can provide."""
        for document in documents:
            for container in containers_in(document):
                image = self._images.find(container["image"]) if container.get("image") else None
                if image and image.is_local and container.get("imagePullPolicy") != "Never":
                    container["imagePullPolicy"] = "IfNotPresent"


async def admit(objects: Objects, plan: Plan, request: Request) -> None:
    """Check that a plan is safe to deploy, and then create its missing dependencies, such as namespaces.

    Raises CtlError if the plan would change another owner's object or destroy data. All objects are checked before any
    write, even if their images are not built yet, so that no part of a rejected project runs.
    """
    application = plan.application
    kinds = {document["kind"] for document in application.documents}
    for document in application.documents:
        if not chart_of(document):
            live = await objects.find(document)
            objects.check_owner(document, live)
            await objects.check_claims(document, live)
            await require_updatable(objects, document, live, kinds)
    for number, release in enumerate(application.releases, 1):
        previews = [item for item in application.documents if chart_of(item) == str(number)]
        await check_release(objects, release, previews, kinds)
    await objects.ensure_namespace(request.release.namespace)
    await supply(objects, plan, request.selection.object_values)


def objects_of(application: Application, services: Collection[str]) -> list[Document]:
    """Return the Kubernetes objects that use an image provided by any of ``services``."""
    if not services:
        return []
    return [item for item in application.documents if not providers(application, [item]).isdisjoint(services)]


def _has_webhook(documents: Sequence[Document]) -> bool:
    """Return whether a plain manifest registers an admission webhook. Objects from Helm charts are ignored."""
    manifests = [document for document in documents if not chart_of(document)]
    return any(document["kind"] in WEBHOOK_KINDS for document in manifests)
