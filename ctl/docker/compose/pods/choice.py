"""Decides whether a Compose command acts on the pods of ``ctl dev`` or on the engine's containers.

The two places have separate volumes, so the user is told whenever a project exists in both. This module is pure (it
does no I/O).
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.control.api.meta import is_deleting
from knarr.ctl.client.advice import suggest
from knarr.ctl.dev.targets.origin import ORIGIN, Origin
from knarr.ctl.dev.targets.ownership import Identities, Mark, Verdict, decide
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.markers import PART_OF
from knarr.ctl.projects.names import object_name
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job


class Copy(NamedTuple):
    """One instance of a Compose project in a Kubernetes namespace. If it is not deployed, only its volumes remain."""

    name: str
    namespace: str
    mark: Mark
    is_deployed: bool

    @property
    def origin(self) -> Origin:
        """The directory from which the project was deployed, and its namespace."""
        return Origin(self.mark.directory, self.namespace)

    @property
    def full_name(self) -> str:
        """The ``-p`` value that selects the project in this namespace, even if it also exists in others."""
        return f"{self.name}-{self.namespace}"

    @property
    def dev_command(self) -> str:
        """The ``ctl dev`` command that deploys the project to this namespace."""
        return suggest("ctl dev" if self.namespace == "default" else f"ctl dev -n {self.namespace}")

    def has_name(self, name: str) -> bool:
        """Return whether the Compose project name ``name`` refers to this instance of the project."""
        return object_name(name) in (self.name, object_name(self.full_name))


class Choice(NamedTuple):
    """Where a command acts, and any warning about that choice. ``copy`` is None if it acts on the engine."""

    copy: Copy | None
    warning: str = ""


def group_copies(objects: Iterable[Any]) -> list[Copy]:
    """Group the Deployments, Jobs and volume claims of ``ctl dev`` by Compose project and namespace."""
    groups: dict[str, list[Any]] = {}
    for obj in objects:
        if not is_deleting(obj):
            groups.setdefault(obj.metadata.labels[PROJECT_LABEL], []).append(obj)
    copies = []
    for project, members in sorted(groups.items()):
        workloads = [obj for obj in members if isinstance(obj, Deployment | Job)]
        metadata = (workloads or members)[0].metadata
        mark = Mark(project, metadata.annotations.get(ORIGIN, ""))
        if PART_OF in metadata.labels and all(map(_is_converted, workloads)):
            copies.append(Copy(metadata.labels[PART_OF], metadata.namespace, mark, bool(workloads)))
    return copies


def describe_manifests(objects: Iterable[Any], directory: Path) -> str:
    """Return a warning if ``ctl dev`` has deployed ``directory`` from manifests or a chart, or else an empty string."""
    for obj in objects:
        mark = Mark(obj.metadata.labels[PROJECT_LABEL], obj.metadata.annotations.get(ORIGIN, ""))
        if isinstance(obj, Deployment) and mark.origin and mark.directory == directory and not _is_converted(obj):
            return (
                "'ctl dev' has deployed this directory from Kubernetes manifests, so the Compose project has separate "
                "containers and data. To run a command in the pods, "
                f"use 'ctl dev --exec SERVICE -n {obj.metadata.namespace} -- COMMAND'"
            )
    return ""


def _is_converted(workload: Deployment | Job) -> bool:
    """Return whether a workload was converted from a Compose service, instead of being written by the user."""
    template = workload.spec.template
    return (
        template.spec.HasField("enableServiceLinks") and template.metadata.labels.get("app") == workload.metadata.name
    )


def find_copy(
    copies: Sequence[Copy], name: str, origins: Sequence[Origin], identities: Identities, is_by_name: bool
) -> Choice:
    """Find the instance of the project ``name`` that is on pods. Raises CtlError if the choice is ambiguous.

    ``origins`` lists the directories in which ``ctl dev`` may have run, nearest first, each with the current namespace.
    If ``is_by_name`` is set, the project may have been deployed from any directory.
    """
    namespace = origins[0].namespace
    warning = ""
    for directory, _ in origins:
        is_nearest = directory == origins[0].directory
        decisions = {copy: decide(copy.mark, Origin(directory, copy.namespace), identities) for copy in copies}
        own = [copy for copy in copies if decisions[copy].verdict is Verdict.OURS]
        if named := [copy for copy in own if copy.has_name(name)]:
            return Choice(_choose_namespace(named, namespace))
        for copy, (verdict, reason) in decisions.items():
            # The default name of a project changes when its directory is renamed.
            is_renamed = verdict is Verdict.MOVED and is_nearest and not is_by_name
            if is_renamed or (copy.has_name(name) and verdict is not Verdict.FOREIGN):
                fail(
                    f"'ctl dev' has deployed the project {copy.name} on pods from {copy.mark.directory}, and {reason}. "
                    f"Run '{copy.dev_command}' in {directory} first, or use 'ctl compose --run-on engine' for a "
                    "separate copy"
                )
        if own and is_nearest:
            warning = (
                f"'ctl dev' has deployed this directory as the project {own[0].name}. "
                f"The project {name} has separate containers and data"
            )
    named = [copy for copy in copies if copy.has_name(name)]
    if named and is_by_name:
        return Choice(_choose_namespace(named, namespace))
    if named:
        warning = (
            f"'ctl dev' has deployed another project named {name} from {named[0].mark.directory}. "
            "The project in this directory has separate containers and data"
        )
    return Choice(None, warning)


def _choose_namespace(copies: Sequence[Copy], current: str) -> Copy:
    """Choose among a project's instances, preferring one that is deployed, and then one in the current namespace."""
    copies = [copy for copy in copies if copy.is_deployed] or copies
    copies = [copy for copy in copies if copy.namespace == current] or copies
    if len(copies) > 1:
        choices = " or ".join(f"-p {copy.full_name} (in {copy.mark.directory})" for copy in copies)
        fail(f"'ctl dev' has deployed the project {copies[0].name} more than once: choose with {choices}")
    return copies[0]


def choose_place(copy: Copy, is_on_engine: bool) -> Choice:
    """Choose pods or the engine. ``is_on_engine`` is whether the project has containers or volumes on the engine."""
    if not is_on_engine:
        return Choice(copy)
    if copy.is_deployed:
        warning = (
            "this command acts on the pods of 'ctl dev'. The project also has separate containers or volumes on the "
            "Compose engine, which 'ctl compose --run-on engine' acts on"
        )
        return Choice(copy, warning)
    warning = (
        "this command acts on the Compose engine. The project also has separate volumes on pods, "
        "which 'ctl compose --run-on pods' acts on"
    )
    return Choice(None, warning)
