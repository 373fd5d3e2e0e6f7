"""Copies synced files into running containers with ``tar``, and remembers which files each container has."""

import shlex
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from knarr.ctl.dev.targets.pods.templates import Slot, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.overlay import Entries, Entry, Overlay, archive, copied, removal_commands
from knarr.ctl.projects.watch.rules import is_below
from knarr.protos.k8s.core_v1_pb2 import Pod

UNPACK = ("tar", "-x", "-f", "-", "-C", "/")


class Replica(NamedTuple):
    """A service's container in one pod. ``id`` is empty unless it is running."""

    pod: Pod
    slot: Slot
    id: str


class Syncer:
    """Brings the containers of one project up to date with their overlays."""

    def __init__(self, pods: Pods) -> None:
        self._pods = pods
        self._present: dict[str, Entries] = {}
        """What each running container has of its service's overlay, by ID."""

    def find_replicas(self, workloads: Sequence[Workload], name: str) -> Iterator[Replica]:
        """The containers of a service in the current pods. A CronJob gets synced files through its image."""
        for workload in (workload for workload in workloads if workload.key.kind != "CronJob"):
            for slot in (slot for slot in workload.slots if slot.service == name):
                for pod in self._pods.of_revision(workload.revision):
                    statuses = [status for status in pod.status.containerStatuses if status.name == slot.container]
                    is_running = statuses and statuses[0].state.HasField("running")
                    yield Replica(pod, slot, statuses[0].containerID if is_running else "")

    def is_new(self, replica: Replica) -> bool:
        """Whether a container runs, and has not been brought up to date yet."""
        return bool(replica.id) and replica.id not in self._present

    def synced_paths(self, replicas: Sequence[Replica]) -> set[str]:
        """The paths in these containers that may differ from their image."""
        return {path for replica in replicas for path in self._present.get(replica.id, ())}

    def forget_removed(self) -> None:
        """Drop what is recorded about the containers that no longer exist."""
        running = {status.containerID for pod in self._pods.all() for status in pod.status.containerStatuses}
        self._present = {key: entries for key, entries in self._present.items() if key in running}

    def update(self, replicas: Sequence[Replica], overlay: Overlay, snapshot: Entries, hooks: Sequence[Hook]) -> str:
        """Bring running containers up to date, and run ``hooks`` in them. Their image has the files of ``snapshot``.

        Returns the reason if their pods must be replaced instead.
        """
        synced = 0
        for replica in replicas:
            slot, is_new = replica.slot, self.is_new(replica)
            in_image = {target: entry for target, entry in snapshot.items() if not is_below(target, slot.mounts)}
            missing = overlay.missing_from(self._present.get(replica.id, in_image))
            missing = {target: entry for target, entry in missing.items() if not is_below(target, slot.host_mounts)}
            self._present[replica.id] = dict(overlay.entries)
            can_replace = any(_fits_in_image(target, entry, slot) for target, entry in missing.items())
            if is_new and can_replace:
                problem = f"pod {replica.pod.metadata.name} has started without the synced files"
            else:
                problem = self._copy(replica, missing)
            if problem and not can_replace:
                report_progress(f"error: {problem}")
            elif problem:
                return problem
            synced += bool(missing and not problem)
        if synced:
            report_progress(f"Synced {replicas[0].slot.service} ({synced} {'pod' if synced == 1 else 'pods'})")
        for replica in replicas:
            self._run_hooks(replica, hooks)
        return ""

    def _copy(self, replica: Replica, entries: Entries) -> str:
        """Apply ``entries`` to a running container. Returns the problem, if there is one."""
        steps: list[tuple[Sequence[str], bytes | None]] = [(command, None) for command in removal_commands(entries)]
        if files := copied(entries):
            steps.append((UNPACK, archive({target: entry.source for target, entry in files.items()})))
        for command, stdin in steps:
            code, output = self._pods.execute(replica.pod, replica.slot.container, command, stdin)
            if code and command[0] != "rmdir":
                cause = output.partition("\n")[0] or f"exit code {code}"
                return f"{command[0]} failed in pod {replica.pod.metadata.name} ({cause})"
        return ""

    def _run_hooks(self, replica: Replica, hooks: Sequence[Hook]) -> None:
        for hook in hooks:
            if hook.get("user") or hook.get("privileged"):
                warn(f"{replica.slot.service}: in a pod, sync+exec ignores user and privileged")
            code, output = self._pods.execute(replica.pod, replica.slot.container, _command_of(hook))
            if output:
                report_progress(output)
            if code:
                report_progress(
                    f"Warning: the command of sync+exec exited with code {code} in {replica.pod.metadata.name}"
                )


def _fits_in_image(target: str, entry: Entry, slot: Slot) -> bool:
    """Whether a new image would apply an entry."""
    return bool(entry.stamp or entry.is_in_image) and not is_below(target, slot.mounts)


def _command_of(hook: Hook) -> list[str]:
    """The exec API of pods has no working directory or environment, so a shell sets them."""
    variables = {name: value for name, value in hook.get("environment", {}).items() if value is not None}
    steps = [["export", f"{name}={value}"] for name, value in variables.items()]
    steps += [["cd", hook["working_dir"]]] if "working_dir" in hook else []
    command = hook.get("command") or []
    return ["sh", "-c", " && ".join(map(shlex.join, [*steps, ["exec", *command]]))] if steps else command
