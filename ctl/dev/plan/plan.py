"""Makes the plan: the value that ``--dry-run`` prints, and that a target executes.

A ``Request`` stays the same for a whole run. Each change to a file that defines the application
makes a new ``Plan`` from it. No plan is changed afterwards, so a target recognizes a new one by its
identity.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.plan.images import link_references
from knarr.ctl.dev.plan.placement import ENGINE, Placement
from knarr.ctl.dev.project.application import (
    Application,
    HookRunner,
    assign_namespaces,
    load_application,
    load_compose_project,
)
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import UNKNOWN_KIND, value_at
from knarr.ctl.dev.project.selection import select_services
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name


@dataclass(frozen=True)
class Request:
    """What the user has asked for, and where it is to run."""

    selection: Selection
    directory: Path
    placement: Placement
    release: Release
    """The cluster and the default namespace. Charts are rendered for them."""
    namespace: str | None = None
    """The namespace of ``-n``, which all objects must have."""
    project_name: str = ""
    """The name of the Compose project on the engine; empty for the one that its files give it."""
    adapt: Callable[[Application], Application] = lambda application: application
    """Changes the selected part of the application, for ``--local``."""


@dataclass(frozen=True)
class Plan:
    """What to build, deploy, watch and forward. On the engine, the application has no objects."""

    application: Application
    """The selected part of the application."""
    defined_objects: Sequence[Document] = ()
    defined_services: Collection[str] = ()
    """These two include what is not selected, which is neither deployed nor deleted."""
    unknown_objects: Sequence[Document] = ()
    """The objects whose kinds the cluster may lack. The other fields omit them."""

    @property
    def project(self) -> Project:
        """The services whose images are built and watched."""
        return self.application.project


def make_plan(request: Request, sources: set[Path], run_hooks: HookRunner | None = None) -> Plan:
    """Read the project. Raises CtlError.

    The files that define the project are added to ``sources``, also after a failure.
    """
    if request.placement.runs_on == ENGINE:
        return _plan_for_engine(request, sources)
    selection = request.selection
    release = request.release
    application = load_application(selection, request.directory, sources, release, request.namespace, run_hooks)
    return plan_for_pods(application, request)


def plan_for_pods(application: Application, request: Request) -> Plan:
    """The plan for an application that has been loaded. Raises CtlError."""
    known: list[Document] = []
    unknown: list[Document] = []
    for document in application.documents:
        is_known = value_at(document, "metadata", "annotations", UNKNOWN_KIND) is None
        (known if is_known else unknown).append(document)
    assign_namespaces(known, request.release.namespace, request.namespace)
    linked = link_references(replace(application, documents=known))
    selected = select_services(linked, request.selection.services)
    return Plan(request.adapt(selected), known, set(application.project.services), unknown)


def _plan_for_engine(request: Request, sources: set[Path]) -> Plan:
    selection = request.selection
    project = load_compose_project(selection, request.directory, sources, request.project_name)
    if project is None:
        fail("the Compose file is gone: restore it, or start 'ctl dev' again")
    if not project.services:
        fail("no service selected: activate a profile with --profile")
    names = [find_service(name, project.services) for name in selection.services]
    application = Application(project.choose(names), documents=[], is_converted=True)
    return Plan(request.adapt(application), defined_services={*project.services})


def find_service(name: str, known: Collection[str]) -> str:
    """The service with this name, which may be spelled as its workload's. Raises CtlError."""
    if name in known:
        return name
    for other in known:
        if object_name(other) == object_name(name):
            return other
    fail(f"there is no service {name}: the application has {', '.join(sorted(known))}")
