"""Decides whether an object, container or volume belongs to the project in the current directory.

``ctl dev`` puts a "mark" on everything that it creates. The mark consists of the project label, which is derived from
the path and namespace, and the directory's inode metadata. The path alone is not enough, because another project may
later be moved or cloned there.

Each command first classifies all marks (see ``takeover.py``). It relabels the resources that provably belong to this
directory, and stops if another directory's resources carry this project's label. After that, the label alone determines
what the command may change. The verdicts are:

- ``OURS``: The mark records this path and this directory.
- ``REPLACED``: The mark records this path, but a different directory.
- ``MOVED``: The recorded directory was renamed to this path.
- ``NAMESAKE``: The recorded directory is gone. It may be this directory, for example because the names are equal.
- ``FOREIGN``: Anything else. This includes a bind mount or snapshot of a directory that still exists.

If a virtual machine shares a directory with its host, the directory's inode number may change. The mark of such a
directory therefore also holds "fingerprints", which are hashes of the names and modification times of its oldest
entries. A matching fingerprint shows that the same directory is still at its path, but never proves a move. If the
directory is the same but none of the fingerprints matches any more, its resources get a new mark.

Some marks have no inode metadata, and are judged by their label alone. This applies to pods, Helm revisions, objects
labeled by the user, and objects from the earliest versions of knarr. This module is pure (it does no I/O).
"""

import shlex
from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.client.advice import suggest
from knarr.ctl.projects import fingerprints
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import Identity, Origin, directory_of, identity_of, project_id

Identities = Mapping[Path, Identity]
"""Maps paths to the inode metadata of the directories that are currently there."""


class Mark(NamedTuple):
    """A resource's ownership metadata, consisting of its project label and its origin annotation."""

    project: str
    origin: str = ""

    @property
    def directory(self) -> Path:
        """The directory from which the resource was deployed."""
        return directory_of(self.origin)

    def has_identity(self, namespace: str) -> bool:
        """Return whether the source directory is recorded, and matches the project label for ``namespace``."""
        return bool(self.origin) and project_id(self.directory, namespace) == self.project


class Verdict(Enum):
    """How the directory that deployed a resource relates to the current directory."""

    OURS = auto()
    MOVED = auto()
    REPLACED = auto()
    NAMESAKE = auto()
    FOREIGN = auto()


class Decision(NamedTuple):
    """An ownership verdict, with an explanation to show to the user."""

    verdict: Verdict
    reason: str


class Plan(NamedTuple):
    """Lists the previous owners whose resources can be taken over, and the cases that the user must decide."""

    adopted: set[Mark]
    """The owners whose resources will be relabeled as belonging to this project."""
    unproven: dict[Mark, Decision]
    """The owners that may or may not be this project, so that the user has to decide."""


def decide(mark: Mark, origin: Origin, identities: Identities) -> Decision:
    """Decide whether a resource with the ownership metadata ``mark`` belongs to the project in ``origin``."""
    has_label = mark.project == project_id(*origin)
    if not mark.has_identity(origin.namespace):
        if has_label:
            return Decision(Verdict.OURS, "it has the project's label, and no other identity")
        return Decision(Verdict.FOREIGN, "it has another label")
    recorded = identity_of(mark.origin)
    current = identities[origin.directory]
    if has_label:
        if may_be_same(recorded, current):
            return Decision(Verdict.OURS, "it is this directory")
        if current.fingerprints:
            return Decision(Verdict.REPLACED, "nothing proves that this shared directory is the one that was here then")
        return Decision(Verdict.REPLACED, "another directory was at this path then")
    if may_be_same(recorded, identities[mark.directory]):
        return Decision(Verdict.FOREIGN, "that directory still exists")
    if _is_same(recorded, current):
        return Decision(Verdict.MOVED, "that directory was renamed to this one")
    if mark.directory.name == origin.directory.name or may_be_same(recorded, current):
        reason = "that directory is gone, but nothing proves that it is this one"
        return Decision(Verdict.NAMESAKE, reason)
    return Decision(Verdict.FOREIGN, "that directory is gone")


def plan_takeover(marks: Collection[Mark], origin: Origin, identities: Identities, requested: Path | None) -> Plan:
    """Decide which existing resources the project takes over. ``requested`` is the value of ``--take-over``."""
    decisions = {mark: decide(mark, origin, identities) for mark in sorted(marks)}
    adopted = {mark for mark in marks if decisions[mark].verdict is Verdict.MOVED}
    moved_labels = {mark.project for mark in adopted}
    for mark in marks:
        if mark.project in moved_labels and not mark.has_identity(origin.namespace):
            adopted.add(mark)
    if requested:
        requested_label = project_id(requested, origin.namespace)
        adopted |= {mark for mark in marks if mark.project == requested_label}
    doubts = [Verdict.REPLACED]
    # If the project already has resources, there is no need to ask about similarly named directories.
    has_own = any(decision.verdict is Verdict.OURS for decision in decisions.values())
    if not adopted and not has_own:
        doubts.append(Verdict.NAMESAKE)
    unproven = {}
    for doubt in doubts:
        for mark, decision in decisions.items():
            if decision.verdict is doubt and mark not in adopted:
                unproven[mark] = decision
    for mark, decision in decisions.items():
        is_ours = decision.verdict is Verdict.OURS and mark.has_identity(origin.namespace)
        if is_ours and is_outdated(identity_of(mark.origin), identities[origin.directory]):
            adopted.add(mark)
    return Plan(adopted, unproven)


def format_choice(mark: Mark, origin: Origin, arguments: Sequence[str]) -> str:
    """Return advice on either taking over a conflicting project or using another namespace.

    ``arguments`` holds the current command-line arguments.
    """
    take_over = format_take_over(mark, arguments)
    apart = format_apart(origin, arguments)
    return (
        f"\nIf this is the same project, take over its objects and data:\n  {take_over}"
        f"\nOtherwise, start apart from it, in another namespace:\n  {apart}"
    )


def format_take_over(mark: Mark, arguments: Sequence[str]) -> str:
    """Return the ``ctl dev --take-over`` command for the directory recorded in ``mark``."""
    return suggest(shlex.join(["ctl", "dev", *arguments, "--take-over", str(mark.directory)]))


def format_apart(origin: Origin, arguments: Sequence[str]) -> str:
    """Return a command that runs the project in a separate namespace, replacing a leading ``-n`` argument."""
    namespace = object_name("-".join(origin.directory.parts[-2:]))
    if namespace == origin.namespace:
        namespace = project_id(*origin)
    if arguments and arguments[0] == "-n":
        arguments = arguments[2:]
    others = [word for word in arguments if word != "--down"]
    return suggest(shlex.join(["ctl", "dev", "-n", namespace, *others]))


def may_be_same(recorded: Identity, current: Identity) -> bool:
    """Return whether a directory's recorded metadata and its current metadata may describe the same directory.

    Different inode generations or birth times rule that out. Otherwise one of these is enough: a common fingerprint, an
    equal birth time if both sides have fingerprints, or an equal inode number if the fingerprints do not conflict.
    """
    pairs = [(recorded.generation, current.generation), (recorded.birth, current.birth)]
    if any(one and other and one != other for one, other in pairs):
        return False
    if fingerprints.overlap(recorded.fingerprints, current.fingerprints):
        return True
    if recorded.fingerprints and current.fingerprints and recorded.birth and current.birth:
        return True
    return recorded.inode == current.inode and not fingerprints.conflict(recorded.fingerprints, current.fingerprints)


def is_outdated(recorded: Identity, current: Identity) -> bool:
    """Return whether ``recorded`` must be refreshed, because it lacks all of the directory's current fingerprints."""
    return bool(current.fingerprints) and not fingerprints.overlap(recorded.fingerprints, current.fingerprints)


def _is_same(first: Identity, second: Identity) -> bool:
    """Return whether two directory identities match, including a known generation number or birth time."""
    # The root directories of all ext4 disks have the same inode number, and the generation 0.
    have_generations = bool(first.generation.strip("0") and second.generation)
    have_births = bool(first.birth and second.birth)
    # A common fingerprint does not prove a move, because two directories from one archive or checkout may share one.
    return (have_generations or have_births) and first.inode == second.inode and may_be_same(first, second)
