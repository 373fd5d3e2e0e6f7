"""Decides whether an object, container or volume belongs to this directory's project. Pure.

All that ``ctl dev`` creates has a mark: the project's label, which depends on the path and the
namespace, and the identity of the directory. A path proves nothing, since another project may be
moved or cloned there. So each command first decides on all marks (``takeover.py``). It relabels
what is proven to be its own, and stops if something with its label is not. From then on, the label
alone shows what it may change.

| the mark has | this directory's identity | another identity |
| --- | --- | --- |
| this path | ``OURS`` | ``REPLACED`` |
| a path that its directory has left | ``MOVED`` | ``NAMESAKE`` for equal names, else ``FOREIGN`` |
| a path where its directory still is | ``FOREIGN``: a bind mount or a snapshot | ``FOREIGN`` |

A mark without an identity follows its label. Pods and Helm's revisions have such marks, and so has
what the earliest releases deployed, or what the user has labeled.
"""

import shlex
from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.dev.targets.origin import Identity, Origin, directory_of, identity_of, project_id
from knarr.ctl.projects.names import object_name

Identities = Mapping[Path, Identity]
"""What is now at the project's path, and at that of each mark."""


class Mark(NamedTuple):
    """The values of ``PROJECT`` and ``ORIGIN``."""

    project: str
    origin: str = ""

    @property
    def directory(self) -> Path:
        """Where it was deployed from."""
        return directory_of(self.origin)

    def has_identity(self, namespace: str) -> bool:
        """Whether its origin is the directory for which its label stands in a namespace."""
        return bool(self.origin) and project_id(self.directory, namespace) == self.project


class Verdict(Enum):
    """The module's table defines them."""

    OURS = auto()
    MOVED = auto()
    REPLACED = auto()
    NAMESAKE = auto()
    FOREIGN = auto()


class Decision(NamedTuple):
    """``reason`` is a clause that describes the mark's directory."""

    verdict: Verdict
    reason: str


class Plan(NamedTuple):
    """What a command does about the marks that it has found."""

    adopted: set[Mark]
    """What has these marks gets the project's."""
    unproven: dict[Mark, Decision]
    """These may be the project's, so only the user can decide. ``REPLACED`` comes first."""


def decide(mark: Mark, origin: Origin, identities: Identities) -> Decision:
    """Whether what has a mark belongs to the project of ``origin``, and why."""
    has_label = mark.project == project_id(*origin)
    if not mark.has_identity(origin.namespace):
        if has_label:
            return Decision(Verdict.OURS, "it has the project's label, and no other identity")
        return Decision(Verdict.FOREIGN, "it has another label")
    recorded = identity_of(mark.origin)
    current = identities[origin.directory]
    if has_label:
        if _may_be_same(recorded, current):
            return Decision(Verdict.OURS, "it is this directory")
        return Decision(Verdict.REPLACED, "another directory was at this path then")
    if _may_be_same(recorded, identities[mark.directory]):
        return Decision(Verdict.FOREIGN, "that directory still exists")
    if _is_same(recorded, current):
        return Decision(Verdict.MOVED, "that directory was renamed to this one")
    if mark.directory.name == origin.directory.name or _may_be_same(recorded, current):
        reason = "that directory is gone, but nothing proves that it is this one"
        return Decision(Verdict.NAMESAKE, reason)
    return Decision(Verdict.FOREIGN, "that directory is gone")


def plan_takeover(marks: Collection[Mark], origin: Origin, identities: Identities, requested: Path | None) -> Plan:
    """``requested`` is the directory of ``--take-over``."""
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
    # A project that has its own objects has already been told from its namesakes.
    has_own = any(decision.verdict is Verdict.OURS for decision in decisions.values())
    if not adopted and not has_own:
        doubts.append(Verdict.NAMESAKE)
    unproven = {}
    for doubt in doubts:
        for mark, decision in decisions.items():
            if decision.verdict is doubt and mark not in adopted:
                unproven[mark] = decision
    return Plan(adopted, unproven)


def format_choice(mark: Mark, origin: Origin, arguments: Sequence[str]) -> str:
    """The commands that take over the project of a mark, or start apart from it.

    ``arguments`` are this command's.
    """
    take_over = format_take_over(mark, arguments)
    apart = format_apart(origin, arguments)
    return (
        f"\nIf this is the same project, take over its objects and data:\n  {take_over}"
        f"\nOtherwise, start apart from it, in another namespace:\n  {apart}"
    )


def format_take_over(mark: Mark, arguments: Sequence[str]) -> str:
    """The command that takes over the project of a mark."""
    return shlex.join(["ctl", "dev", *arguments, "--take-over", str(mark.directory)])


def format_apart(origin: Origin, arguments: Sequence[str]) -> str:
    """The command that runs the project in a namespace of its own.

    ``-n`` is the first of ``arguments``, if given.
    """
    namespace = object_name("-".join(origin.directory.parts[-2:]))
    if namespace == origin.namespace:
        namespace = project_id(*origin)
    if arguments and arguments[0] == "-n":
        arguments = arguments[2:]
    others = [word for word in arguments if word != "--down"]
    return shlex.join(["ctl", "dev", "-n", namespace, *others])


def _may_be_same(first: Identity, second: Identity) -> bool:
    """Whether no field that both have differs."""
    if first.inode != second.inode:
        return False
    pairs = zip(first, second, strict=True)
    return all(one == other for one, other in pairs if one and other)


def _is_same(first: Identity, second: Identity) -> bool:
    """Whether more than the inode number proves that two identities are of one directory."""
    # The root directories of all ext4 disks have the same inode number, and the generation 0.
    have_generations = bool(first.generation.strip("0") and second.generation)
    have_births = bool(first.birth and second.birth)
    return (have_generations or have_births) and _may_be_same(first, second)
