"""Deploys the objects of a plan with the current images: manifests directly, and charts through helm.

A workload whose image waits for a build is left as it is, so one failed build does not delay the others.
"""

from collections.abc import Collection, Sequence
from copy import deepcopy
from itertools import filterfalse

from knarr.control.api.serialization.documents import Document
from knarr.control.insight.progress import WAITING
from knarr.ctl.client.context import Context
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.documents import (
    SKAFFOLD,
    WEBHOOK_KINDS,
    add_metadata,
    chart_of,
    containers_of,
    key_of,
    template_of,
)
from knarr.ctl.dev.project.selection import providers, selects
from knarr.ctl.dev.targets.pods.compose.deployment import WAITING_FOR_BUILD, ComposeDeployment
from knarr.ctl.dev.targets.pods.helm.releases import Progress, Releases
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.templates import Workload, insert_references, prepare
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.dev.targets.pods.versions import Versions
from knarr.ctl.projects.watch.images import Images
from knarr.rpc.blocking_client import run_blocking


class Deployer:
    """Call ``prepare`` with each plan, and then ``apply`` for each new version. Both raise CtlError and ApiError."""

    def __init__(self, context: Context, objects: Objects, pods: Pods, images: Images, versions: Versions) -> None:
        self._project, self._images, self._versions = objects.project, images, versions
        self._applier = Applier(objects)
        self._compose = ComposeDeployment(context, objects.client, pods, objects.project)
        self.releases = Releases(objects.client, objects, pods, self._prepare_release)
        self.plan: Plan | None = None
        self.applied: Progress | None = None
        """What was last applied without helm."""
        self.held: Collection[str] = ()
        """The services that wait for a build."""
        self.needs_check = False
        """Whether the next apply compares all objects with the cluster, instead of only those that have changed."""

    @property
    def workloads(self) -> list[Workload]:
        """The current workloads, without Helm's hooks."""
        return [*(self.applied.workloads if self.applied else ()), *self.releases.workloads()]

    def progress(self) -> Progress:
        """What to report of the manifests and the releases together."""
        applied, released = self.applied or Progress([], [], {}), self.releases.progress()
        workloads, documents = applied.workloads + released.workloads, applied.documents + released.documents
        return Progress(workloads, documents, applied.waiting | released.waiting)

    def prepare(self, plan: Plan, held: Collection[str], checks_all: bool) -> None:
        """Continue with a plan, which may be the current one."""
        application = plan.application
        if checks_all and not self.applied:
            run_blocking(self._applier.recover(application.documents, {*map(key_of, plan.defined_objects)}))
        if plan is not self.plan:
            self.releases.reset(application, plan.defined_objects, self._applier.has_found_charts)
        self.plan, self.held = plan, held
        self.needs_check |= checks_all

    def apply(self) -> bool:
        """Apply the manifests, and have helm deploy the releases. Returns False if all of that waits for a build."""
        plan, versions = self._require_plan(), self._versions.current()
        application = plan.application
        documents = deepcopy(application.documents)
        held = objects_of(application, self.held)
        # A webhook without its server could reject that server.
        if any(document["kind"] in WEBHOOK_KINDS for document in filterfalse(chart_of, documents)):
            if objects_of(application, {*self.held} - versions.keys()):
                return False
            held = []  # they keep their previous images
        in_charts = {*map(key_of, filter(chart_of, plan.defined_objects))}
        kept = self._applier.kept = {*map(key_of, held)} | in_charts
        self._compose.place(application, documents, versions, self.needs_check)
        workloads = self._prepare(documents)
        self._compose.hold(documents, workloads, kept)
        documents = [document for document in documents if key_of(document) not in kept]
        for service in (document for document in documents if selects(document, held)):
            add_metadata(service, "annotations", WAITING, WAITING_FOR_BUILD)
        workloads = [new for new in workloads if new.key not in kept]
        workloads += [old for old in self.applied.workloads if old.key in kept - in_charts] if self.applied else []
        run_blocking(self._applier.apply(documents, application.is_converted, self.needs_check))
        self.applied, self.needs_check = Progress(workloads, documents, self._compose.confirm()), False
        self.releases.request(versions, self.held)
        return True

    def apply_postponed(self) -> None:
        """Try the objects whose webhook did not respond."""
        run_blocking(self._applier.apply_postponed())

    def needs_apply(self) -> bool:
        """Whether a Compose service has finished waiting for another, or a file that it mounts was replaced."""
        return self._compose.needs_apply(self._require_plan().application)

    def _require_plan(self) -> Plan:
        if self.plan is None:
            raise RuntimeError("prepare must be called first")
        return self.plan

    def _prepare(self, documents: Sequence[Document], settings: Sequence[Document] = ()) -> list[Workload]:
        """Change ``documents`` in place. Their pods may also use the ConfigMaps and Secrets among ``settings``."""
        application = self._require_plan().application
        versions = self._versions.current()
        if not application.is_converted:
            self._prefer_local_images(documents)
            insert_references(documents, application.builders, versions)
        workloads = prepare([*settings, *documents], self._project, application.service_of, versions)
        for document in documents if application.pipeline else ():
            add_metadata(document, "annotations", SKAFFOLD, "true")
        return workloads

    def _prepare_release(self, documents: Sequence[Document]) -> list[Workload]:
        applied = self.applied.documents if self.applied else ()
        return self._prepare(documents, [*filterfalse(template_of, applied)])

    def _prefer_local_images(self, documents: Sequence[Document]) -> None:
        """An image that was built on this host cannot be pulled, whatever the pull policy is."""
        for template in filter(None, map(template_of, documents)):
            for container in containers_of(template):
                image = self._images.find(container["image"]) if container.get("image") else None
                if image and image.is_local and container.get("imagePullPolicy") != "Never":
                    container["imagePullPolicy"] = "IfNotPresent"


def objects_of(application: Application, services: Collection[str]) -> list[Document]:
    """The objects that need the image of one of ``services``."""
    documents = application.documents if services else ()
    return [document for document in documents if providers(application, [document]) & {*services}]
