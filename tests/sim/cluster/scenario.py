"""The scenario of ``control_scenario.py``, with real kubelets on simulated runtimes instead of hollow nodes."""

import asyncio
import math
from functools import partial

from sim.cluster import control_scenario
from sim.cluster.kubelets import edges, goals
from sim.cluster.kubelets.disturbances import NodeDisturbances
from sim.cluster.kubelets.node import Node
from sim.cluster.kubelets.specs import Specs
from sim.cluster.kubelets.user import PodUser

URGENT_S = 15
"""How long an urgent goal may stay unmet after the faults. Relisting every 30 s must not hide a lost wake-up."""
NOTICE_S = 20
"""The time in which a container crashes twice, or uses up the attempts of its probes."""


async def run(world):
    """Run the scenario."""
    await control_scenario.run(world, Kubelets(world))


class Kubelets(control_scenario.Nodes):
    """Two or three nodes. Most runs concentrate on a few elaborate pods, and the others have plainer workloads."""

    def __init__(self, world):
        self._world = world
        self._nodes = []
        self._unmet_since = {}
        self._broken_uid = None
        self._has_bare_pods = world.random.random() < 0.7
        self._specs = Specs(world, share=0.35 if self._has_bare_pods else 0.1)
        self.count = 3 if world.random.random() < 0.1 else 2
        self.make_disturbances = partial(NodeDisturbances, self._nodes)
        if self._has_bare_pods:
            self.make_user = PodUser

    def start(self, plane):
        self._plane = plane
        edges.install(self._world, lambda: next(node for node in self._nodes if node.name == self._world.running.name))
        self._nodes += [Node(self._world, plane, number) for number in range(1, self.count + 1)]

    def decorate(self, spec):
        self._specs.decorate(spec)
        if self._has_bare_pods:
            self._specs.decorate_bare(spec, self._nodes[0].name)

    def disturb(self):
        self._unmet_since.clear()

    def unmet(self):
        now = self._world.now
        urgent = [problem for node in self._nodes for problem in goals.urgent(node)]
        self._unmet_since = {problem: self._unmet_since.get(problem, now) for problem in urgent}
        for problem, since in self._unmet_since.items():
            if not self._plane.jumps_s and now - since > URGENT_S:
                self._world.fail(f"for {now - since:.0f} s, {problem}")
        return [*urgent, *(problem for node in self._nodes for problem in goals.eventual(node))]

    def is_broken(self, pod):
        uid = pod.metadata.uid
        if uid == self._broken_uid or pod.status.reason:  # the kubelet has rejected or evicted a pod with a reason
            return True
        latest = {run.name: run for node in self._nodes for run in node.runs_of[uid]}
        runs = [latest.get(container.name) for container in pod.spec.containers]
        if None in runs:
            return True
        if pod.spec.restartPolicy != "Always" and all(not run.is_running and not run.exit_code for run in runs):
            return False
        sidecars = [run for run in latest.values() if run.is_sidecar]
        return not all(run.is_running for run in (*runs, *sidecars))

    async def break_container(self):
        rng = self._world.random
        running = [(node, run) for node in self._nodes for run in node.running() if run.is_regular or run.is_sidecar]
        if not running or rng.random() < 0.5:
            return False
        node, run = rng.choice(running)
        self._broken_uid = run.uid
        if run.spec.HasField("readinessProbe"):
            self._world.count("lasting failure of a probe")
            run.failing["readinessProbe"] = math.inf
        else:
            self._world.count("lasting crash loop")
            node.after_start = _crash_soon
            _crash_soon(node, run)
        await asyncio.sleep(NOTICE_S)
        return True


def _crash_soon(node, run):
    """Let a container crash after it has run for long enough to be reported as ready."""
    node.daemon.loop.call_later(4, run.process.crash, 1)
