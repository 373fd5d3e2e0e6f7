"""Copies changed files into running containers with ``tar``, and tracks which files each container has."""

import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from knarr.ctl.dev.targets.pods.pod_states import running_ids
from knarr.ctl.dev.targets.pods.templates import Slot, Workload
from knarr.ctl.dev.targets.pods.tracker import ExecResult, Pods
from knarr.ctl.lib.container_paths import Found, if_directories, parse_probe, probe_script
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.progress import report_output, report_progress, warn
from knarr.ctl.projects.watch.overlay import (
    Entries,
    Overlay,
    archive,
    plan_sync,
    removal_commands,
    required_directories,
)
from knarr.ctl.projects.watch.rules import is_below
from knarr.protos.k8s.core_v1_pb2 import Pod

UNPACK = ("tar", "-x", "-f", "-", "-C", "/")


class Replica(NamedTuple):
    """A service's container in one pod. ``id`` is the container ID, or empty if the container is not running."""

    pod: Pod
    slot: Slot
    id: str


class Syncer:
    """Keeps the synced files in a project's containers up to date."""

    def __init__(self, pods: Pods) -> None:
        self._pods = pods
        self._present: dict[str, Entries] = {}
        """The synced files that each container has received, keyed by container ID."""

    def find_replicas(self, workloads: Sequence[Workload], name: str) -> Iterator[Replica]:
        """Yield the containers that run the service ``name`` in the current pods of ``workloads``."""
        for workload in workloads:
            if workload.key.kind == "CronJob":  # it gets synced files through its image
                continue
            slots = [slot for slot in workload.slots if slot.service == name]
            for slot in slots:
                for pod in self._pods.of_revision(workload.revision):
                    yield Replica(pod, slot, running_ids(pod).get(slot.container, ""))

    def is_new(self, replica: Replica) -> bool:
        """Return whether a running container has not been synced yet."""
        return bool(replica.id) and replica.id not in self._present

    def synced_paths(self, replicas: Sequence[Replica]) -> set[str]:
        """The paths in these containers that may differ from their image."""
        return {path for replica in replicas for path in self._present.get(replica.id, ())}

    def forget_removed(self) -> None:
        """Drop what is recorded about the containers that no longer exist."""
        existing = {status.containerID for pod in self._pods.all() for status in pod.status.containerStatuses}
        for container_id in self._present.keys() - existing:
            del self._present[container_id]

    def update(
        self,
        replicas: Sequence[Replica],
        overlay: Overlay,
        snapshot: Entries,
        hooks: Sequence[Hook],
    ) -> str:
        """Sync files into running containers, and run ``hooks`` there.

        ``snapshot`` lists the synced files that the image already contains. Return the reason if the pods must be
        replaced instead, or an empty string.
        """
        synced = 0
        for replica in replicas:
            is_new = self.is_new(replica)
            missing = self._find_missing(replica, overlay, snapshot)
            self._present[replica.id] = dict(overlay.entries)
            can_replace = _any_fits_in_image(missing, replica.slot)
            if is_new and can_replace:
                return f"pod {replica.pod.metadata.name} has started without the synced files"
            problem = self._copy(replica, missing)
            if problem and can_replace:
                return problem
            if problem:
                report_progress(f"error: {problem}")
            elif missing:
                synced += 1
        if synced:
            noun = "pod" if synced == 1 else "pods"
            report_progress(f"Synced {replicas[0].slot.service} ({synced} {noun})")
        for replica in replicas:
            self._run_hooks(replica, hooks)
        return ""

    def _find_missing(self, replica: Replica, overlay: Overlay, snapshot: Entries) -> Entries:
        """Return the file changes that a container has not received, excluding paths mounted from the host."""
        in_image = _outside(snapshot, replica.slot.mounts)
        present = self._present.get(replica.id, in_image)
        missing = overlay.missing_from(present)
        return _outside(missing, replica.slot.host_mounts)

    def _copy(self, replica: Replica, entries: Entries) -> str:
        """Copy and delete files in a running container. Return an error message or an empty string."""
        if not entries or self._try_one_command(replica, entries):
            return ""
        entries, sources = plan_sync(entries, _PodFiles(self._pods, replica), replica.slot.mounts)
        steps: list[tuple[Sequence[str], bytes | None]] = [(command, None) for command in removal_commands(entries)]
        if sources:
            steps.append((UNPACK, archive(sources)))
        for command, stdin in steps:
            result = self._pods.execute(replica.pod, replica.slot.container, command, stdin)
            program = command[0]
            if result.exit_code and program != "rmdir":
                first_line = result.output.partition("\n")[0]
                cause = first_line or f"exit code {result.exit_code}"
                return f"{program} failed in pod {replica.pod.metadata.name} ({cause})"
        return ""

    def _try_one_command(self, replica: Replica, entries: Entries) -> bool:
        """Copy saved files into directories that the container already has, and return whether that worked.

        This is the usual kind of sync. It needs no separate probe, which would take as long as the copy.
        """
        if any(entry.is_directory or not entry.stamp for entry in entries.values()):
            return False
        files = archive({target: entry.source for target, entry in entries.items()})
        command = if_directories(required_directories(entries), UNPACK)
        return self._pods.execute(replica.pod, replica.slot.container, command, files).exit_code == 0

    def _run_hooks(self, replica: Replica, hooks: Sequence[Hook]) -> None:
        for hook in hooks:
            if hook.get("user") or hook.get("privileged"):
                warn(f"{replica.slot.service}: in a pod, sync+exec ignores user and privileged")
            result = self._pods.execute(replica.pod, replica.slot.container, _command_of(hook))
            if result.output:
                report_output(result.output)
            if result.exit_code:
                report_progress(
                    f"Warning: the command of sync+exec exited with code {result.exit_code} "
                    f"in {replica.pod.metadata.name}"
                )


class _PodFiles(NamedTuple):
    """Looks up paths in a replica's container, with its shell."""

    pods: Pods
    replica: Replica

    def probe(self, paths: Sequence[str]) -> dict[str, Found]:
        return parse_probe(paths, self._run(probe_script(paths)).output)

    def resolve_directory(self, path: str) -> str:
        result = self._run(f"cd -P {shlex.quote(path)} && pwd".encode(errors="surrogateescape"))
        return "" if result.exit_code else result.output.removesuffix("\n")

    def _run(self, script: bytes) -> ExecResult:
        return self.pods.execute(self.replica.pod, self.replica.slot.container, ["sh"], script)


def _outside(entries: Entries, mounts: Sequence[str]) -> Entries:
    return {target: entry for target, entry in entries.items() if not is_below(target, mounts)}


def _any_fits_in_image(entries: Entries, slot: Slot) -> bool:
    """Return whether any of the file changes could be delivered through a new image, outside the volumes."""
    return any(entry.stamp or entry.is_in_image for entry in _outside(entries, slot.mounts).values())


def _command_of(hook: Hook) -> list[str]:
    """Return a hook's command, wrapped in a shell if it needs a working directory or environment variables.

    The pod exec API cannot set either.
    """
    steps = [["export", f"{name}={value}"] for name, value in hook.get("environment", {}).items() if value is not None]
    if "working_dir" in hook:
        steps.append(["cd", hook["working_dir"]])
    command = hook.get("command") or []
    if not steps:
        return command
    steps.append(["exec", *command])
    script = " && ".join(shlex.join(step) for step in steps)
    return ["sh", "-c", script]
