"""A failure of one pod, or of one call, affects no other."""

import functools
import json
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

PLUGIN = """#!/bin/sh
[ $CNI_COMMAND != ADD ] || echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.1.1.2/24"}]}'
"""
BROKEN = """#!/bin/sh
[ $CNI_COMMAND != DEL ] || { echo '{"code": 11, "msg": "the agent is away"}'; exit 1; }
"""


@contextmanager
def stopped(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def install(program: Path, text: str) -> None:
    program.write_text(text)
    program.chmod(0o755)


@pytest.fixture
def with_cni(own_runtime: Any) -> Any:
    """A daemon whose pod network uses the test's own CNI plugin, ``late``, which is not installed yet."""
    own_runtime.stop()
    own_runtime.flags = ("--cni-conf-dir", str(own_runtime.base), "--cni-bin-dir", str(own_runtime.base))
    config = {"cniVersion": "1.0.0", "name": "test", "plugins": [{"type": "late"}]}
    (own_runtime.base / "test.conflist").write_text(json.dumps(config))
    own_runtime.start()
    return own_runtime


def test_a_pod_whose_network_setup_fails_can_be_retried(with_cni: Any) -> None:
    config = with_cni.sandbox_config()
    for _ in range(2):
        error = with_cni.assert_fails(grpc.StatusCode.UNKNOWN, lambda: with_cni.run_sandbox(config))
        assert "ADD" in error
    install(with_cni.base / "late", PLUGIN)
    with_cni.run_sandbox(config)


def test_a_failed_network_teardown_of_a_dead_pod_does_not_crash_the_daemon(with_cni: Any) -> None:
    plugin = with_cni.base / "late"
    install(plugin, PLUGIN)
    sandbox = with_cni.run_sandbox()
    neighbor = with_cni.run(with_cni.run_sandbox())
    install(plugin, BROKEN)
    os.kill(with_cni.supervisor_of(sandbox[0]), signal.SIGKILL)
    until(lambda: "the agent is away" in with_cni.log.read_text(), "the plugin's refusal")
    stop = cri.StopPodSandboxRequest(pod_sandbox_id=sandbox[0])
    assert "the agent is away" in with_cni.assert_fails(
        grpc.StatusCode.UNKNOWN, lambda: with_cni.cri.StopPodSandbox(stop)
    )
    with_cni.kill()
    with_cni.start()
    assert with_cni.sh(neighbor, "echo fine") == "fine"
    install(plugin, PLUGIN)
    with_cni.remove(sandbox[0])


def test_on_a_full_disk_pods_can_be_stopped_and_names_are_not_reserved(small: Any) -> None:
    greedy = small.run_sandbox()
    other = small.run_sandbox()
    filling = "dd if=/dev/zero of=/fill bs=1M; dd if=/dev/zero of=/rest bs=4k; echo full; sleep 1000"
    filler = small.run(greedy, "sh", "-c", filling)
    until(lambda: "full" in small.log_of(filler), "a full disk")
    config = small.container_config("true")
    for _ in range(2):
        assert "No space" in small.assert_fails(grpc.StatusCode.INTERNAL, lambda: small.create(other, config))
    os.kill(small.supervisor_of(other[0]), signal.SIGKILL)
    request = cri.PodSandboxStatusRequest(pod_sandbox_id=other[0])
    until(lambda: small.cri.PodSandboxStatus(request).status.state == cri.SANDBOX_NOTREADY, "its pod's end")
    small.kill()
    small.start()
    small.remove(other[0])
    small.remove(greedy[0])
    assert small.sh(small.run(small.run_sandbox()), "echo fine") == "fine"


def test_a_cancelled_start_continues_in_the_background(runtime: Any) -> None:
    sandbox = runtime.run_sandbox()
    container = runtime.create(sandbox, runtime.container_config("sh", "-c", "echo begun; sleep 1000"))
    request = cri.StartContainerRequest(container_id=container)
    with ThreadPoolExecutor(1) as other:
        with stopped(runtime.supervisor_of(sandbox[0])):
            logs = Path(sandbox[1].log_directory)
            assert not logs.exists()
            first = runtime.cri.StartContainer.future(request)
            until(logs.exists, "the start to begin")
            assert first.cancel()
            again = other.submit(
                runtime.assert_fails,
                grpc.StatusCode.FAILED_PRECONDITION,
                lambda: runtime.cri.StartContainer(request),
            )
            time.sleep(0.1)  # it would ask the supervisor too, if it did not wait
        assert "RUNNING" in again.result()
    until(lambda: runtime.log_of(container), "its output")
    assert runtime.log_of(container).count("begun") == 1


def test_containers_that_cannot_start_get_a_stopped_event(own_runtime: Any) -> None:
    stream = own_runtime.cri.GetContainerEvents(cri.GetEventsRequest())
    sandbox = own_runtime.run_sandbox()
    ended = set()
    for number in range(12):  # the caller or the daemon may learn of it first
        container = own_runtime.create(sandbox, own_runtime.container_config("/not/there", name=f"c{number}"))
        own_runtime.assert_fails(grpc.StatusCode.UNKNOWN, functools.partial(own_runtime.start_container, container))
        ended.add(container)
    for event in stream:
        if event.container_event_type == cri.CONTAINER_STOPPED_EVENT:
            ended.remove(event.container_id)
            if not ended:
                break
    stream.cancel()


def test_a_cancelled_removal_can_be_repeated(runtime: Any) -> None:
    for number in range(24):
        request = cri.RemovePodSandboxRequest(pod_sandbox_id=runtime.run_sandbox()[0])
        first = runtime.cri.RemovePodSandbox.future(request)
        time.sleep(0.001 * (number % 12))  # cancel at a different point each time
        first.cancel()
        runtime.cri.RemovePodSandbox(request)


def test_an_invalid_pod_cidr_is_rejected_with_a_clear_message(own_runtime: Any) -> None:
    own_runtime.stop()
    own, own_runtime.pod_cidr = own_runtime.pod_cidr, ""
    own_runtime.start()

    def assign(pod_cidr: str) -> None:
        config = cri.RuntimeConfig(network_config=cri.NetworkConfig(pod_cidr=pod_cidr))
        own_runtime.cri.UpdateRuntimeConfig(cri.UpdateRuntimeConfigRequest(runtime_config=config))

    refusal = own_runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: assign("ten"))
    assign(own)
    assert refusal.startswith("the pod CIDR 'ten' is not an IPv4 network")
