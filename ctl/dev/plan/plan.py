"""Creates the deployment plan, which ``ctl dev`` executes or, with ``--dry-run``, prints.

The ``Request`` stays the same for a whole run. A new ``Plan`` is created whenever a file that defines the application
changes. Plans are never modified, so callers can detect a new plan with ``is``.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.plan.images import link_references
from knarr.ctl.dev.plan.placement import ENGINE
from knarr.ctl.dev.project.application import (
    Application,
    HookRunner,
    assign_namespaces,
    load_application,
    load_compose_project,
)
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import UNKNOWN_KIND, value_at
from knarr.ctl.dev.project.selection import find_service, select_services
from knarr.ctl.dev.project.tokens import find_tokens
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import warn


@dataclass(frozen=True)
class Request:
    """The inputs to planning, which stay the same for a whole run of ``ctl dev``."""

    selection: Selection
    directory: Path
    runs_on: str
    release: Release
    """The cluster and default namespace to use when rendering Helm charts."""
    namespace: str | None = None
    """The namespace passed with ``-n``. Objects must not declare a different namespace."""
    project_name: str = ""
    """Overrides the Compose project name on the engine, unless empty."""
    adapt: Callable[[Application], Application] = lambda application: application
    """A function that modifies the application before deployment. It is used by ``--local``."""


@dataclass(frozen=True)
class Plan:
    """Describes what to build, deploy, watch and forward."""

    application: Application
    """The selected part of the application."""
    # This includes unselected objects too.
    defined_objects: Sequence[Document] = ()
    defined_services: Collection[str] = ()
    """The names of all services, including unselected services, which are neither deployed nor deleted."""
    unknown_objects: Sequence[Document] = ()
    """The objects whose kinds the cluster may not serve. They are excluded from the other fields."""

    @property
    def project(self) -> Project:
        """The Compose project that describes the images to build and watch."""
        return self.application.project


def make_plan(request: Request, sources: set[Path], run_hooks: HookRunner | None = None) -> Plan:
    """Load the project and return its plan. Raises CtlError.

    The files that define the project are added to ``sources``, even if loading fails.
    """
    if request.runs_on == ENGINE:
        return _warn_about_tokens(_plan_for_engine(request, sources))
    selection = request.selection
    release = request.release
    application = load_application(selection, request.directory, sources, release, request.namespace, run_hooks)
    if application.is_compose:
        fail("the application is now a Compose project: start 'ctl dev' again to run it on the engine")
    return _warn_about_tokens(plan_for_pods(application, request))


def _warn_about_tokens(plan: Plan) -> Plan:
    """Warn if the plan would deploy unreplaced placeholders, such as ``{{password}}``. Return the plan unchanged."""
    documents = plan.application.documents
    if plan.application.is_compose:
        documents = []
        for name, service in plan.project.services.items():
            # Compose has already replaced its variables, so the remaining ones are meant for the container.
            data = {key: str(text).replace("$", "") for key, text in service.get("environment", {}).items()}
            documents.append({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "data": data})
    lines = [f"\n  {token} in {', '.join(dict.fromkeys(places))}" for token, places in find_tokens(documents).items()]
    if lines:
        remedy = "Replace them with real values, or select other files with -f:"
        warn(
            f"these placeholders are deployed as they are, because no pipeline fills them in. {remedy}{''.join(lines)}"
        )
    return plan


def plan_for_pods(application: Application, request: Request) -> Plan:
    """Return the plan for running an already loaded application on Kubernetes pods. Raises CtlError."""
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
    application = Application(project.choose(names), documents=[], is_compose=True)
    return Plan(request.adapt(application), defined_services={*project.services})
