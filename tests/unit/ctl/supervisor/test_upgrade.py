"""``ctl up`` takes over what another version has started. The components are small programs."""

import sys
import time
from dataclasses import replace

import pytest
from support.fake_components import SETTINGS, kill, server
from support.reservations import free_port
from support.waiting import until_async

from knarr.ctl.local.host import processes, restart, supervisor_client
from knarr.ctl.local.host.converge import missing
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout

SLEEP = "import time; time.sleep(60)"


def run(layout: Layout, *names: str, without: str = "") -> None:
    """Start processes with the arguments of the named components, except for the flag ``without``."""
    for component in components(LocalCluster(layout, SETTINGS)):
        if component.name in names:
            args = [word for word in component.argv[1:] if word != without]
            processes.start(replace(component, argv=[sys.executable, "-c", SLEEP, *args]), layout)


def names(members: list[Component]) -> list[str]:
    return [component.name for component in members]


def test_flags_of_another_version_mark_all_running_components_as_outdated(layout: Layout) -> None:
    run(layout, "apiserver", "kubelet", without="--shared-machine")
    desired = components(LocalCluster(layout, SETTINGS))
    assert names(restart.find_outdated(layout, desired)) == ["apiserver", "kubelet"]
    assert {"apiserver", "kubelet"}.isdisjoint(names(missing(layout, desired)))  # 'ctl down' can use them


def test_a_component_that_this_version_has_started_is_not_outdated(layout: Layout) -> None:
    run(layout, "apiserver", "kubelet")
    assert restart.find_outdated(layout, components(LocalCluster(layout, SETTINGS))) == []


def test_other_settings_are_still_refused_while_another_version_runs(layout: Layout) -> None:
    run(layout, "apiserver", "kubelet", without="--shared-machine")
    desired = components(LocalCluster(layout, replace(SETTINGS, rest=True)))
    assert names(restart.find_outdated(layout, desired)) == ["kubelet"]
    with pytest.raises(
        LocalClusterError, match=r"apiserver runs with other settings \(--rest-listen=\S+ would change\)"
    ):
        missing(layout, desired)


async def test_components_are_replaced_one_by_one_and_the_supervisor_keeps_the_new(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = [server("first", free_port()), server("second", free_port())]
    new = [replace(spec, argv=[*spec.argv, "--new"]) for spec in old]
    monkeypatch.setattr(restart, "components", lambda *_: new)
    supervisor_client.ensure(layout)
    before = [supervisor_client.launch_when_ready(spec, layout) for spec in old]
    supervisor_client.supervise(LocalCluster(layout, SETTINGS), old)
    for running in before:
        running.release()
    messages: list[str] = []
    await restart.restart_components(LocalCluster(layout, SETTINGS), new, messages.append)
    assert [line.split()[0] for line in messages] == ["first", "second"]
    for previous, component in zip(before, new, strict=True):
        process = processes.find(component, layout)
        assert process and not previous.process.alive()
        assert processes.command_line(process.pid)[-1] == "--new"
    assert [history["reason"] for history in supervisor_client.history(layout).values()] == ["", ""]


async def test_a_component_is_rolled_back_if_its_new_version_fails(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    good = server("good", free_port())
    bad = replace(good, argv=[sys.executable, "-c", "raise SystemExit(3)", "--new"])
    monkeypatch.setattr(restart, "components", lambda *_: [bad])
    supervisor_client.ensure(layout)
    supervisor_client.launch_when_ready(good, layout).release()
    with pytest.raises(ExceptionGroup, match="unhandled errors"):
        await restart.restart_components(LocalCluster(layout, SETTINGS), [bad], lambda line: None)
    process = processes.find(good, layout)
    assert process is not None and processes.command_line(process.pid) == list(good.argv)
    kill(process)
    await until_async(lambda: supervisor_client.history(layout)["good"]["starts_in_s"], "a scheduled restart")


def test_components_are_superseded_by_code_that_is_newer_or_elsewhere(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    desired = components(LocalCluster(layout, SETTINGS))
    monkeypatch.delenv("PYTHONPATH", raising=False)
    for component in desired[2:4]:
        processes.start(replace(component, argv=[sys.executable, "-c", SLEEP, *component.argv[1:]]), layout)
    assert restart.find_superseded(layout, desired) == []
    monkeypatch.setenv("PYTHONPATH", "/elsewhere")
    assert restart.find_superseded(layout, desired) == desired[2:4]
    monkeypatch.delenv("PYTHONPATH")
    monkeypatch.setattr(restart, "_changed_at", lambda: time.time() + 1)
    assert restart.find_superseded(layout, desired) == desired[2:4]
