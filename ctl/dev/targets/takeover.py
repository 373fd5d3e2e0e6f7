"""Resolves the ownership of existing resources before ``ctl dev`` changes anything else."""

from collections.abc import Sequence
from pathlib import Path

from knarr.containers.dev_projects import read_records, remove_record, write_record
from knarr.ctl.client.advice import suggest
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.markers import SUPPLIED
from knarr.ctl.projects.origin import Origin, read_identity
from knarr.ctl.projects.ownership import Plan, Verdict, format_choice, plan_takeover
from knarr.ctl.projects.progress import report_progress


async def settle_ownership(
    objects: Objects,
    engine: Resources | None,
    origin: Origin,
    requested: Path | None = None,
    deploys: bool = True,
    state_dir: Path | None = None,
) -> None:
    """Relabel the resources that belong to this project, or raise CtlError if their owner is unclear.

    ``requested`` is the value of ``--take-over``. If ``deploys`` is False, a similarly named project causes only a
    note. The record of a project's old claims, in ``state_dir``, follows these claims to their new owner.
    """
    found = await objects.find_marked()
    present = [(obj, mark) for obj, mark in found if not obj.metadata.HasField("deletionTimestamp")]
    # A supplied Secret outlasts its project, so it must not stop a new project in the same directory.
    marks = {mark for obj, mark in present if SUPPLIED not in obj.metadata.annotations or mark.directory == requested}
    if engine:
        marks |= engine.find_marks()
    paths = {mark.directory for mark in marks if mark.has_identity(origin.namespace)}
    identities = {path: read_identity(path) for path in {origin.directory, *paths}}
    plan = plan_takeover(marks, origin, identities, requested)
    _check_unproven(plan, origin, objects.arguments, deploys)
    if requested and engine:
        _require_one_name(engine, plan, origin, requested)
    _report_adopted(plan, origin, requested)
    records = read_records(state_dir) if state_dir else {}
    moved = records.keys() & {mark.project for mark in plan.adopted} - {objects.project}
    if state_dir and moved:
        write_record(state_dir, objects.project, records[min(moved)]._replace(directory=str(origin.directory)))
    await objects.take_over(found, plan.adopted)
    if state_dir and moved:
        remove_record(state_dir, min(moved))
    if engine:
        engine.take_over(plan.adopted)


def _check_unproven(plan: Plan, origin: Origin, arguments: Sequence[str], deploys: bool) -> None:
    for mark, decision in plan.unproven.items():
        choice = format_choice(mark, origin, arguments)
        message = (
            f"the namespace {origin.namespace} has a project that belongs to 'ctl dev' "
            f"in {mark.directory}: {decision.reason}.{choice}"
        )
        if decision.verdict is Verdict.REPLACED:
            fail(f"{message}\nIf it was only renamed, running 'ctl dev' there frees this path.")
        if deploys:
            fail(message)
        report_progress(f"Note: {message}")


def _require_one_name(engine: Resources, plan: Plan, origin: Origin, requested: Path) -> None:
    """Raise CtlError if a takeover would combine resources from two different Compose project names."""
    names = engine.find_names(plan.adopted)
    if len(names) > 1:
        fail(
            f"cannot take over {requested}, because both projects have containers or volumes "
            f"on the engine ({', '.join(sorted(names))}), and only one can be used: "
            "first delete those of this project with "
            f"'{suggest('ctl dev')} -n {origin.namespace} --down --volumes --run-on engine'"
        )


def _report_adopted(plan: Plan, origin: Origin, requested: Path | None) -> None:
    directories = {mark.directory for mark in plan.adopted if mark.has_identity(origin.namespace)}
    for directory in sorted(directories - {requested, origin.directory}):
        report_progress(f"The project was moved from {directory}: its objects and data are kept.")
    if requested in directories:
        report_progress(f"Taking over the objects and data that were deployed from {requested}.")
    elif requested:
        report_progress(f"Nothing to take over: the namespace {origin.namespace} has nothing from {requested}.")
