"""The scenario of ``control_scenario.py``, with real kubelets on simulated runtimes instead of hollow nodes."""

from functools import partial

from sim.cluster import control_scenario
from sim.cluster.kubelets import edges, goals
from sim.cluster.kubelets.disturbances import NodeDisturbances
from sim.cluster.kubelets.node import Node
from sim.cluster.kubelets.specs import Specs
from sim.cluster.kubelets.user import PodUser

URGENT_S = 15
"""How long an urgent goal may stay unmet after the faults. Relisting every 30 s must not hide a lost wake-up."""


async def run(world):
    """Run the scenario."""
    await control_scenario.run(world, Kubelets(world))


class Kubelets(control_scenario.Nodes):
    """Two or three nodes. Most runs concentrate on a few elaborate pods, and the others have plainer workloads."""

    def __init__(self, world):
        self._world = world
        self._nodes = []
        self._unmet_since = {}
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
