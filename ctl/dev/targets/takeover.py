"""Applies the decisions of ``ownership.py`` to the cluster and the engine, before a command changes anything else."""

from pathlib import Path

from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.origin import Origin, read_identity
from knarr.ctl.dev.targets.ownership import Verdict, format_choice, plan_takeover
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.progress import report_progress


async def settle_ownership(
    objects: Objects, engine: Resources | None, origin: Origin, requested: Path | None = None, deploys: bool = True
) -> None:
    """Give the project's label to what is its own, or raise CtlError if the user has to decide.

    ``requested`` is the directory of ``--take-over``. A command that ``deploys`` nothing only mentions a namesake.
    """
    found = await objects.find_marked()
    marks = {mark for obj, mark in found if not obj.metadata.HasField("deletionTimestamp")}
    marks |= engine.find_marks() if engine else set()
    paths = {mark.directory for mark in marks if mark.has_identity(origin.namespace)}
    identities = {path: read_identity(path) for path in {origin.directory, *paths}}
    plan = plan_takeover(marks, origin, identities, requested)
    for mark, (verdict, reason) in plan.unproven.items():
        problem = f"the namespace {origin.namespace} has a project that belongs to 'ctl dev' in {mark.directory}"
        choice = format_choice(mark, origin, objects.arguments)
        if verdict is Verdict.REPLACED:
            fail(f"{problem}: {reason}.{choice}\nIf it was only renamed, running 'ctl dev' there frees this path.")
        if deploys:
            fail(f"{problem}: {reason}.{choice}")
        report_progress(f"Note: {problem}: {reason}.{choice}")
    if requested and engine and len(names := engine.find_names(plan.adopted)) > 1:
        fail(
            f"cannot take over {requested}, because both projects have containers or volumes on the engine "
            f"({', '.join(sorted(names))}), and only one can be used: first delete those of this project with "
            f"'ctl dev -n {origin.namespace} --down --volumes --run-on engine'"
        )
    directories = {mark.directory for mark in plan.adopted if mark.has_identity(origin.namespace)}
    for directory in sorted(directories - {requested}):
        report_progress(f"The project was moved from {directory}: its objects and data are kept.")
    if requested in directories:
        report_progress(f"Taking over the objects and data that were deployed from {requested}.")
    elif requested:
        report_progress(f"Nothing to take over: the namespace {origin.namespace} has nothing from {requested}.")
    await objects.take_over(found, plan.adopted)
    if engine:
        engine.take_over(plan.adopted)
