"""Gathers the facts from which ``choice.py`` decides where a Compose command acts.

Every Compose command loads this module while any project is on pods, so the larger parts of ``ctl dev`` load lazily.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

from knarr.ctl.client.context import Context
from knarr.ctl.dev.targets.origin import Origin, read_identity
from knarr.ctl.docker.compose.pods.choice import choose_place, describe_manifests, find_copy, group_copies
from knarr.ctl.docker.compose.pods.engine_names import exists_on_engine, running_projects
from knarr.ctl.docker.compose.pods.listing import Listing
lazy from knarr.ctl.dev.first_run.answers import read_answers
lazy from knarr.ctl.dev.targets.existing import find_engine
lazy from knarr.ctl.docker.compose.pods.project import PodProject


def find_on_pods(
    context: Context, listing: Listing, name: str, directory: Path | None, is_forced: bool, warn: Callable[[str], None]
) -> PodProject | None:
    """Look for a project on pods. Return None if the command should act on the engine. Raises CtlError.

    ``directory`` is None if the user gave only a project name. ``is_forced`` is True with ``--run-on pods``.
    """
    copies = group_copies(listing.objects)
    start = directory or Path.cwd()
    directories = [start, *start.parents, Path.cwd()]
    identities = {path: read_identity(path) for path in {*directories, *(copy.mark.directory for copy in copies)}}
    namespace = context.target().namespace
    origins = [Origin(path, namespace) for path in directories]
    copy, warning = find_copy(copies, name, origins, identities, is_by_name=directory is None)
    if copy and not is_forced:
        copy, warning = choose_place(copy, _is_on_engine(context, copy.origin, name, directory))
    if not copy and not warning and directory:
        warning = describe_manifests(listing.objects, directory)
    if warning:
        warn(warning)
    if not copy:
        return None
    return PodProject(context, listing.client, copy, is_unambiguous=not warning and copy.namespace == namespace)


def _is_on_engine(context: Context, origin: Origin, name: str, directory: Path | None) -> bool:
    """Return whether the project also exists on the engine, where ``ctl dev`` may have given it another name."""
    engine = find_engine(context, origin)
    if not engine:
        return False
    client = engine.client
    return bool(exists_on_engine(client, name) or running_projects(client, directory or origin.directory))


def all_on_pods(context: Context, listing: Listing) -> list[PodProject]:
    """Return all Compose projects that ``ctl dev`` has deployed on pods."""
    return [PodProject(context, listing.client, copy) for copy in group_copies(listing.objects)]


def answered_variables(listing: Listing, directories: Sequence[Path]) -> dict[str, str]:
    """Return the variables that the user entered in ``ctl dev``, for the first deployed one of ``directories``."""
    deployed = {copy.mark.directory for copy in group_copies(listing.objects)}
    directory = next((path for path in directories if path in deployed), None)
    if not directory:
        return {}
    return read_answers(directory).variables
