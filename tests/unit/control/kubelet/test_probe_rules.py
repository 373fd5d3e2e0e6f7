"""What probes and hooks send, and when probes run and count. The expected values are those of Kubernetes' kubelet."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from grpc import StatusCode
from support.clocks import run_in_virtual_time

from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.decisions.cri_mounts import subpath_of
from knarr.control.kubelet.decisions.env import ConfigError, expand, probe_command
from knarr.control.kubelet.probing.probes import Prober, http_headers
from knarr.installation.release import KUBERNETES_MINOR
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("$(A)-$(B)", "1-$(B)"),
        ("$$(A) $$$(A)", "$(A) $1"),
        ("$(1st key)", "relaxed"),
        ("$(echo $$) $$", "$(echo $$) $"),
        ("$(B$(A))", "$(B$(A))"),
        ("$(A $$", "$(A $"),
    ],
)
def test_references(text: str, expanded: str) -> None:
    assert expand(text, {"A": "1", "1st key": "relaxed"}) == expanded


def test_an_exec_probe_sees_only_literal_values() -> None:
    env = [{"name": "A", "value": "1"}, {"name": "B", "value": "$(A)"}, {"name": "C", "valueFrom": {}}]
    probe = core.Probe(handler={"exec": {"command": ["$(A)", "$(B)", "$(C)", "$(D)", "$$"]}})
    assert probe_command(core.Container(env=env), probe) == ["1", "$(A)", "", "$(D)", "$"]


@pytest.mark.parametrize("environment", [{}, {"POD": ""}])
def test_a_sub_path_needs_a_value_for_each_variable(environment: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match="missing value for POD"):
        subpath_of(core.VolumeMount(subPathExpr="logs/$(POD)"), environment)


def test_headers_are_case_insensitive_and_may_repeat() -> None:
    given = [{"name": "user-agent", "value": "mine"}, {"name": "X-A", "value": "1"}, {"name": "x-a", "value": "2"}]
    assert http_headers(core.HTTPGetAction(httpHeaders=given), "probe") == {"User-Agent": "mine", "X-A": "1, 2"}
    assert http_headers(core.HTTPGetAction(), "lifecycle") == {"User-Agent": f"kube-lifecycle/{KUBERNETES_MINOR}"}


@pytest.mark.parametrize("delay_s", [0, 3600], ids=["at once", "the delay is over since the container is old"])
async def test_an_unknown_port_name_is_reported_and_restarts_nothing(pod: Any, container: Any, delay_s: int) -> None:
    probe = {"tcpSocket": {"port": "typo"}, "failureThreshold": 1, "initialDelaySeconds": delay_s}
    messages: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        prober = Prober(None, None, lambda: None, lambda *args: messages.put_nowait(args[2]))  # type: ignore[arg-type]
        prober.sync(pod({"name": "main", "livenessProbe": probe}), {"main": container("main", "running")}, "", tasks)
        assert "couldn't find port: typo" in await messages.get()
        assert not prober.results["main-0"].failed
        prober.stop()


@pytest.mark.parametrize(
    ("code", "verdict", "failed"),
    [
        (StatusCode.UNKNOWN, "errored and resulted in unknown state", ""),
        (StatusCode.DEADLINE_EXCEEDED, "failed", "liveness"),
    ],
)
async def test_a_command_that_cannot_start_restarts_nothing_but_one_that_times_out_does(
    pod: Any, container: Any, code: StatusCode, verdict: str, failed: str
) -> None:
    runtime = SimpleNamespace(call=AsyncMock(side_effect=RuntimeCallError("ExecSync", code, "why")))
    probe = {"exec": {"command": ["check"]}, "failureThreshold": 1}
    messages: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        prober = Prober(runtime, None, lambda: None, lambda *args: messages.put_nowait(args[2]))
        prober.sync(pod({"name": "main", "livenessProbe": probe}), {"main": container("main", "running")}, "", tasks)
        assert (await messages.get(), prober.results["main-0"].failed) == (f"{verdict}: why", failed)
        prober.stop()


def test_the_time_that_a_slow_runtime_needs_to_start_a_command_does_not_fail_the_probe(pod, container):
    async def call(method, request, timeout_s):
        assert request.timeout == 1  # the runtime limits the command itself
        async with asyncio.timeout(timeout_s):
            await asyncio.sleep(60)
        return cri.ExecSyncResponse()

    prober = Prober(SimpleNamespace(call=call), None, lambda: None, lambda *args: None)
    spec = {"name": "main", "livenessProbe": {"exec": {"command": ["check"]}, "failureThreshold": 1}}

    async def probe():
        async with asyncio.TaskGroup() as tasks:
            prober.sync(pod(spec), {"main": container("main", "running")}, "", tasks)
            await asyncio.sleep(61)
            prober.stop()

    run_in_virtual_time(probe())
    assert prober.result_counts == {("main", "Liveness", "successful"): 1}
