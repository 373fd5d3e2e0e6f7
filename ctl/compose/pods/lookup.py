"""Gathers the facts from which ``choice.py`` decides where a Compose command acts."""

from collections.abc import Callable, Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.compose.pods.choice import choose_place, find_copy, group_copies
from knarr.ctl.compose.pods.listing import Listing
from knarr.ctl.compose.pods.project import PodProject
from knarr.ctl.dev.first_run.answers import read_answers
from knarr.ctl.dev.targets.existing import find_engine
from knarr.ctl.dev.targets.origin import Origin, read_identity
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.engine.containers import containers_of


def find_on_pods(
    context: Context, listing: Listing, name: str, directory: Path | None, is_forced: bool, warn: Callable[[str], None]
) -> PodProject | None:
    """Return the project on pods, or None if the command is for the engine. Raises CtlError.

    ``directory`` is None if the user has only named the project. ``is_forced`` stands for ``--run-on pods``.
    """
    copies = group_copies(listing.objects)
    start = directory or Path.cwd()
    directories = [start, *start.parents, Path.cwd()]
    identities = {path: read_identity(path) for path in {*directories, *(copy.mark.directory for copy in copies)}}
    namespace = context.target().namespace
    origins = [Origin(path, namespace) for path in directories]
    copy, warning = find_copy(copies, name, origins, identities, is_by_name=directory is None)
    if copy and not is_forced:
        copy, warning = choose_place(copy, _is_on_engine(context, copy.origin, name))
    if warning:
        warn(warning)
    if not copy:
        return None
    return PodProject(context, listing.client, copy, is_unambiguous=not warning and copy.namespace == namespace)


def _is_on_engine(context: Context, origin: Origin, name: str) -> bool:
    engine = find_engine(context, origin)
    if not engine:
        return False
    filters = {"label": [f"{PROJECT}={name}"]}
    return bool(containers_of(engine.client, name) or engine.client.list_volumes(filters=filters))


def all_on_pods(context: Context, listing: Listing) -> list[PodProject]:
    """Return all Compose projects that ``ctl dev`` has deployed on pods."""
    return [PodProject(context, listing.client, copy) for copy in group_copies(listing.objects)]


def answered_variables(listing: Listing, directories: Sequence[Path]) -> dict[str, str]:
    """Return the variables that ``ctl dev`` has asked for, in the first of ``directories`` that it has deployed."""
    deployed = {copy.mark.directory for copy in group_copies(listing.objects)}
    return next((read_answers(path).variables for path in directories if path in deployed), {})
