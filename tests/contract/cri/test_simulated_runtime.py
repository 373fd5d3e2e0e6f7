"""The same calls must get the same results from the real runtime and from the simulated one in tests/sim.

Results include the texts of errors, and the states of all sandboxes and containers after each call.
``KNARR_CRI_SEEDS`` sets the number of random sequences.
"""

import json
import os
import random
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from sim.runtime.programs import FOREVER, MISSING, Program, parse
from support.reservations import free_port
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import pods_pb2, pods_pb2_grpc

pytestmark = pytest.mark.root

SEEDS = int(os.environ.get("KNARR_CRI_SEEDS", "2"))
COMMANDS = [Program().command, Program(stops_s=0.01, stop_code=7).command, Program(0.01, 3).command, ["true"], MISSING]
UNKNOWN_ID = "0" * 64


class Driver:
    """Makes calls on one runtime. Its methods name sandboxes and containers by small numbers."""

    def __init__(self, runtime: Any) -> None:
        self.runtime = runtime
        self._is_simulated = hasattr(runtime, "model")
        self._pods = pods_pb2_grpc.PodsStub(runtime.channel)
        self._sandboxes = [UNKNOWN_ID] * 2
        self._containers = [UNKNOWN_ID] * 3
        self._programs: dict[int, Program | None] = {}

    def do(self, verb: str, *args: Any) -> tuple[object, ...]:
        """Call a method, and return its result and the runtime's state."""
        try:
            result = getattr(self, verb)(*args)
        except grpc.RpcError as err:
            result = err.code(), re.sub("[0-9a-f]{13,}", "ID", err.details()), dict(err.trailing_metadata())
        sandboxes = self.runtime.cri.ListPodSandbox(cri.ListPodSandboxRequest()).items
        return result, [self._describe(sandbox.id) for sandbox in sandboxes]

    def _describe(self, sandbox_id: str) -> tuple[object, ...]:
        pod = self.runtime.cri.PodSandboxStatus(cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id))
        containers = [
            (c.metadata.name, c.state, c.exit_code, c.reason, c.message, bool(c.started_at), bool(c.finished_at))
            for c in pod.containers_statuses
        ]
        return pod.status.metadata.name, pod.status.state, bool(pod.status.network.ip), containers

    def run_pod(self, pod: int, port: int) -> None:
        config = self.runtime.sandbox_config(port_mappings=[{"host_port": port, "container_port": 80}])
        config.metadata.name = config.metadata.uid = f"pod-{pod}"
        self._sandboxes[pod] = self.runtime.run_sandbox(config)[0]

    def set_network(self, pod: int, is_attached: bool, port: int) -> int:
        request = pods_pb2.SetNetworkRequest(pod_sandbox_id=self._sandboxes[pod], is_attached=is_attached)
        request.port_mappings.add(host_port=port, container_port=80)
        return len(self._pods.SetNetwork(request).ips)

    def stop_pod(self, pod: int) -> None:
        self.runtime.cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=self._sandboxes[pod]))

    def remove_pod(self, pod: int) -> None:
        self.runtime.cri.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=self._sandboxes[pod]))

    def kill_supervisor(self, pod: int, container: int) -> None:
        if self._is_simulated:
            supervisor = self.runtime.model.state.sandbox(self._sandboxes[pod]).supervisor
            self.runtime.loop.call_soon_threadsafe(supervisor.die)
        else:
            os.kill(self.runtime.supervisor_of(self._sandboxes[pod]), signal.SIGKILL)
        self.runtime.exited(self._containers[container])

    def create(self, pod: int, container: int, command: list[str], pid_mode: int = cri.CONTAINER) -> None:
        config = self.runtime.container_config(*command, name=f"container-{container}")
        config.linux.security_context.namespace_options.pid = pid_mode
        self._containers[container] = self.runtime.create((self._sandboxes[pod], None), config)
        self._programs[container] = parse(command)

    def start(self, container: int) -> None:
        """Start a container, and wait until its state no longer depends on timing."""
        container_id = self._containers[container]
        self.runtime.start_container(container_id)
        program = self._programs[container]
        if program.runs_s != FOREVER:
            self.runtime.exited(container_id)
        elif program.stops_s is not None and not self._is_simulated:
            request = cri.ContainerStatusRequest(container_id=container_id, verbose=True)
            pid = json.loads(self.runtime.cri.ContainerStatus(request).info["info"])["pid"]
            until(lambda: _handles_sigterm(pid), "the shell's trap")

    def stop(self, container: int, timeout_s: int) -> None:
        request = cri.StopContainerRequest(container_id=self._containers[container], timeout=timeout_s)
        self.runtime.cri.StopContainer(request)

    def remove(self, container: int) -> None:
        self.runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=self._containers[container]))

    def execute(self, container: int, command: list[str], timeout_s: int = 0) -> int:
        return self.runtime.exec(self._containers[container], *command, timeout=timeout_s).exit_code


def _handles_sigterm(pid: int) -> bool:
    caught = re.search(r"SigCgt:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
    return bool(int(caught, 16) >> (signal.SIGTERM - 1) & 1)


@pytest.fixture
def on_both(knarr: Any, simulated: Any) -> Iterator[Any]:
    """A function that makes a call on both runtimes, and compares the results."""
    real = Driver(knarr)
    model = Driver(simulated)

    def call(*step: Any) -> None:
        print(*step)
        assert model.do(*step) == real.do(*step)

    yield call
    for runtime in (knarr, simulated):
        runtime.remove_all()
        runtime.assert_clean()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_calls_have_the_same_results(on_both: Any, seed: int) -> None:
    rng = random.Random(seed)
    ports = [0, free_port()]
    for _ in range(120):
        pod = rng.randrange(2)
        container = rng.randrange(3)
        steps = [
            *[("run_pod", pod, rng.choice(ports))] * 3,
            *[("create", pod, container, rng.choice(COMMANDS))] * 5,
            *[("start", container)] * 5,
            *[("execute", container, rng.choice(COMMANDS[2:]))] * 2,
            ("set_network", pod, rng.random() < 0.5, rng.choice(ports)),
            ("stop", container, 0),
            ("remove", container),
            ("stop_pod", pod),
            ("remove_pod", pod),
        ]
        on_both(*rng.choice(steps))


@pytest.mark.parametrize(
    ("program", "pid_mode", "step"),
    [
        pytest.param(Program(stops_s=0.05, stop_code=7), cri.CONTAINER, ("stop", 0, 60), id="stops in time"),
        pytest.param(Program(stops_s=600), cri.CONTAINER, ("stop", 0, 1), id="stops too slowly"),
        pytest.param(Program(), cri.CONTAINER, ("stop", 0, 1), id="PID 1 ignores SIGTERM"),
        pytest.param(Program(), cri.POD, ("stop", 0, 60), id="another process dies of SIGTERM"),
        pytest.param(Program(), cri.CONTAINER, ("kill_supervisor", 0, 0), id="the supervisor dies"),
        pytest.param(Program(), cri.CONTAINER, ("execute", 0, ["sleep", "600"], 1), id="a command times out"),
    ],
)
def test_a_program_ends_in_the_same_way(on_both: Any, program: Program, pid_mode: int, step: tuple) -> None:
    on_both("run_pod", 0, 0)
    on_both("create", 0, 0, program.command, pid_mode)
    on_both("start", 0)
    on_both(*step)
