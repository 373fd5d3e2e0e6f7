"""Drains nodes, for ``ctl drain`` and ``ctl leave``."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from knarr.concurrency.tasks import TaskGroup
from knarr.control.api.kinds import by_message
from knarr.control.api.pods.staticpods import is_mirror
from knarr.control.client import Client, errors
from knarr.control.commands.listing import list_all
from knarr.ctl.client.objects.cordon import set_unschedulable
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.output import dry_run_note
from knarr.ctl.client.objects.targets import Target
from knarr.ctl.lib.errors import CtlError, explain
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core

RETRY_S = 5.0
"""How many seconds to wait before retrying an eviction that a PodDisruptionBudget has blocked."""


TERMINAL_PHASES = ("Succeeded", "Failed")


@dataclass(frozen=True)
class Rules:
    """The options that control which pods a drain may remove."""

    force: bool = False
    ignore_daemonsets: bool = False
    delete_emptydir_data: bool = False


@dataclass(frozen=True)
class Plan:
    """The pods that a drain will evict, and its warnings and errors, each mapped to the affected pods."""

    evicted: Sequence[core.Pod]
    warnings: Mapping[str, Sequence[core.Pod]]
    refusals: Mapping[str, Sequence[core.Pod]]


def plan(pods: Sequence[core.Pod], rules: Rules) -> Plan:
    """Decide for each pod of a node whether draining removes it."""
    evicted = []
    warnings = defaultdict(list)
    refusals = defaultdict(list)
    for pod in pods:
        if is_mirror(pod):
            continue  # its kubelet would recreate it
        owner = next((reference.kind for reference in pod.metadata.ownerReferences if reference.controller), "")
        is_terminal = pod.status.phase in TERMINAL_PHASES
        if owner == "DaemonSet" and not is_terminal:
            if rules.ignore_daemonsets:
                warnings["ignoring DaemonSet-managed Pods"].append(pod)
            else:
                refusals["cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore)"].append(pod)
            continue
        has_data = not is_terminal and any(volume.volumeSource.HasField("emptyDir") for volume in pod.spec.volumes)
        if has_data and not rules.delete_emptydir_data:
            refusals["cannot delete Pods with local storage (use --delete-emptydir-data to override)"].append(pod)
            continue
        if not owner and not is_terminal:
            if not rules.force:
                refusals["cannot delete Pods that declare no controller (use --force to override)"].append(pod)
                continue
            warnings["deleting Pods that declare no controller"].append(pod)
        evicted.append(pod)
    return Plan(evicted, warnings, refusals)


def _format_reasons(reasons: Mapping[str, Sequence[core.Pod]]) -> list[str]:
    """Format one line for each drain warning or error, listing the affected pods."""
    return [
        f"{reason}: {', '.join(f'{pod.metadata.namespace}/{pod.metadata.name}' for pod in pods)}"
        for reason, pods in reasons.items()
    ]


async def force_drain(client: Client, node: str) -> None:
    """Cordon a node and evict its pods, even if they lose data. Waits until their disruption budgets allow it."""
    await set_unschedulable(client, [node], True)
    rules = Rules(force=True, ignore_daemonsets=True, delete_emptydir_data=True)
    await drain_node(client, node, "", rules, Removal(client, None, disable_eviction=False))


async def drain_node(client: Client, node: str, pod_selector: str, rules: Rules, removal: Removal) -> None:
    """Drain one node. If a pod may not be removed, raise CtlError before removing any."""
    pods = await list_all(client, by_message(core.Pod()), "", pod_selector, f"spec.nodeName={node}")
    planned = plan(pods, rules)
    if planned.refusals:
        raise CtlError("\n  ".join(["", *_format_reasons(planned.refusals)]))
    for warning in _format_reasons(planned.warnings):
        cli.echo(f"Warning: {warning}", err=True)
    async with TaskGroup() as tasks:
        for pod in planned.evicted:
            tasks.create_task(removal.remove(pod))


@dataclass(frozen=True)
class Removal:
    """Evicts or deletes pods."""

    client: Client
    grace_period_s: int | None
    disable_eviction: bool
    skip_wait_s: int = 0
    """Pods that have been terminating for more than this many seconds are skipped. The value 0 disables skipping."""
    dry_run: str = "none"

    async def remove(self, pod: core.Pod) -> None:
        """Evict or delete a pod, and wait until it is gone."""
        namespace, name = pod.metadata.namespace, pod.metadata.name
        word = "deleting" if self.disable_eviction else "evicting"
        cli.echo(f"{word} pod {namespace}/{name}{dry_run_note(self.dry_run)}")
        deleted_at = pod.metadata.deletionTimestamp.seconds
        if self.dry_run != "none" or (self.skip_wait_s and deleted_at and time.time() - deleted_at > self.skip_wait_s):
            return
        try:
            await self._evict_or_delete(namespace, name)
        except errors.NotFound:
            return
        target = Target(by_message(pod), name, namespace)
        await wait_until_gone(self.client, target, pod.metadata.uid, node=pod.spec.nodeName)
        cli.echo(f"pod/{name} {'deleted' if self.disable_eviction else 'evicted'}")

    async def _evict_or_delete(self, namespace: str, name: str) -> None:
        if self.disable_eviction:
            grace_s = self.grace_period_s
            await self.client.delete(core.Pod, name, namespace=namespace, grace_period_seconds=grace_s)
            return
        while True:
            try:
                return await self.client.evict(namespace, name, self.grace_period_s)
            except errors.TooManyRequests as err:
                reason = explain(err) or str(err)
                cli.echo(
                    f'cannot evict pod "{name}" in "{namespace}" (will retry after {RETRY_S:.0f}s): {reason}', err=True
                )
                await asyncio.sleep(RETRY_S)
