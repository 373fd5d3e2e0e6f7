"""Replaces the components of another version of knarr, while pods continue to run."""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

from ctl.local.running import processes, supervision
from ctl.local.running.converge import STOP_GRACE_S, Say, changed_flags, converge, settled
from ctl.local.running.hold import held
from ctl.local.running.servers import api_servers, store_tls
from ctl.local.state.components import Component, components
from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings
from knarr.ours import HOME, NAMES


def outdated(layout: Layout, wanted: Sequence[Component]) -> list[Component]:
    """The components to restart, in order: all running ones, if one of them has the flags of another version.

    Components whose flags differ because of new settings are not included. Call this before the new settings are
    stored.
    """
    before = settled(layout)
    running = {each.name: process for each in wanted if (process := processes.find(each, layout))}
    ours = [each for each in wanted if each.name in running and before.get(each.name) == each.argv[1:]]
    return ours if any(changed_flags(each, running[each.name]) for each in ours) else []


def superseded(layout: Layout, wanted: Sequence[Component]) -> list[Component]:
    """The running components that do not run the installed code: it has changed since they started, or is elsewhere."""
    changed_at, path, old = _changed_at(), os.environ.get("PYTHONPATH", ""), []
    for each in wanted:
        if (process := processes.find(each, layout)) is None:
            continue
        words, started_at = processes.command_line(process.pid), time.time() - process.uptime_s()
        is_elsewhere = words[:1] != each.argv[:1] or processes.variable(process.pid, "PYTHONPATH") != path
        if is_elsewhere or started_at < changed_at or changed_flags(each, process):
            old.append(each)
    return old


def _changed_at() -> float:
    """When the installed code has changed last. A file's ctime also tells of files that were moved here."""
    files = (path for name in NAMES for path in Path(HOME, name).rglob("*.py"))
    return max(path.stat().st_ctime for path in files)


def steps(old: Sequence[Component], everyone: Sequence[Component], together: bool) -> list[list[Component]]:
    """The components to replace, and which of them together. Pure.

    ``together``: the API server stops before its store does, so that clients go on at another one at once, or because
    it could not reach the new store. Otherwise it stays, and lets them wait for the store.

    The runtime of an additional node is replaced with its kubelet: the two must agree on the node's host network.
    """
    by_name = {component.name: component for component in old}
    groups: list[list[Component]] = []
    for component in old:
        kind, _, number = component.name.partition("-")
        pair = [by_name.get(f"{name}-{number}") for name in ("cri_runtime", "kubelet")]
        if all(pair) and component in pair:
            groups += [[each for each in pair if each]] if kind == "kubelet" else []
        elif component.name == "store" and together:
            groups.append([component, *(each for each in everyone if each.name == "apiserver")])
        elif not any(component in step for step in groups):
            groups.append([component])
    return groups


async def renew(layout: Layout, settings: Settings, old: Sequence[Component], say: Say) -> None:
    """Restart components one by one, each when the one before is healthy. Pods and containers continue, because their
    supervisors do.

    Raises what ``converge`` raises. In that case the component runs again as before, and the next ``ctl up`` continues
    from there.
    """
    everyone = components(layout, settings)
    together = len(api_servers(layout, settings)) > 1 or store_tls(layout) == layout.admin_tls()
    for step in steps(old, everyone, together):
        others = [each for each in everyone if each not in step and processes.find(each, layout)]
        supervision.keep(layout, settings, others)  # else the supervisor would restart the old ones
        running = [(each, process) for each in step if (process := processes.find(each, layout))]
        if not running:
            continue  # it has ended meanwhile; the caller starts missing components
        before = [replace(each, argv=processes.command_line(process.pid)) for each, process in running]
        is_proxy = step[0].name == "proxy"
        try:
            with held(settings) if is_proxy else nullcontext():
                for _, process in reversed(running):
                    # The next proxy adopts the routes and rules of a killed one, whose connections go on meanwhile.
                    await processes.stop(process, STOP_GRACE_S, signal.SIGKILL if is_proxy else signal.SIGTERM)
                await converge(layout, step, say, launch=supervision.launch_patiently)
        except BaseException:
            with suppress(OSError, LabError):
                for each in before:
                    supervision.launch(each, layout).release()
                supervision.keep(layout, settings, [*others, *before])
            raise
