"""Implements ``ctl dev --reset``, which deletes a service's data after asking for confirmation."""

from knarr.ctl.client.context import Context
from knarr.ctl.dev import prompts
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.selection import find_service
from knarr.ctl.dev.reset.decisions import plan_reset
from knarr.ctl.dev.reset.engine import EngineService
from knarr.ctl.dev.reset.pods import RESETTABLE, PodService
from knarr.ctl.dev.targets.existing import find_engine, find_project
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.console.details import details_hidden
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.origin import Origin
from knarr.ctl.projects.progress import report_progress
from knarr.rpc.blocking_client import run_blocking


def reset_service(context: Context, objects: Objects, selection: Selection, name: str, is_confirmed: bool) -> None:
    """Reset a service of the project. Raises CtlError, ApiError."""
    service = _find_containers(context, objects.origin, selection, name) or _find_workload(objects, name)
    reset(service, name, is_confirmed)


def reset(service: EngineService | PodService, name: str, is_confirmed: bool) -> None:
    """Delete a service's data, asking first unless ``is_confirmed`` is set. Raises CtlError, ApiError."""
    plan = plan_reset(service.find_volumes())
    for volume, reason in plan.kept.items():
        report_progress(f"Keeping {volume}: {reason}.")
    if not plan.deleted:
        fail(f"the service {name} has no volume that can be reset, so nothing was deleted")
    question = f"all data of {name} in {', '.join(plan.deleted)}"
    if not is_confirmed:
        if not prompts.has_terminal():
            fail(f"this would delete {question}: confirm that in a terminal, or add --yes")
        if not prompts.confirm(f"Delete {question}?", default=False):
            fail("nothing was deleted")
    if plan_reset(service.find_volumes()) != plan:
        fail(f"the volumes of {name} have changed meanwhile, so nothing was deleted: run the command again")
    with details_hidden():
        service.reset(plan.deleted)
    report_progress(f"Deleted {question}. The service starts again; run your migrations, if it needs them.")


def _find_containers(context: Context, origin: Origin, selection: Selection, name: str) -> EngineService | None:
    engine = find_engine(context, origin)
    containers = [item for item in engine.containers() if not item.is_one_off] if engine else []
    if not engine or not containers:
        return None
    name = find_service(name, {container.service for container in containers})
    replicas = [container for container in containers if container.service == name]
    return EngineService(engine, replicas, find_project(selection, replicas[0].labels[PROJECT]))


def _find_workload(objects: Objects, name: str) -> PodService:
    origin = objects.origin
    marked = run_blocking(objects.find_marked())
    own = [obj for obj, mark in marked if mark.project == objects.project]
    workloads = [obj for obj in own if isinstance(obj, RESETTABLE)]
    if not workloads:
        fail(
            f"'ctl dev' has deployed no service from this directory in the namespace {origin.namespace}: start it first"
        )
    name = find_service(name, {obj.metadata.name for obj in workloads})
    matches = [obj for obj in workloads if obj.metadata.name == name]
    if len(matches) > 1:
        fail(f"several workloads are named {name}: rename one, or delete all data with '{origin.purge_command}'")
    return PodService(objects, matches[0], own)
