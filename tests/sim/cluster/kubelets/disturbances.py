"""The faults of nodes, which come on top of those of the control plane. Most are aimed at a pod that is changing."""

import math
from functools import partial

from sim.cluster.disturbances import Disturbances
from sim.cluster.kubelets.specs import RESTART_ALL_CODE


class NodeDisturbances(Disturbances):
    """Disturbs kubelets during their CRI calls, and lets containers crash or fail their probes and hooks.

    A container's own trouble is no fault of the cluster, so it also happens in calm runs. It is limited, because each
    restart doubles the back-off.
    """

    def __init__(self, nodes, world, plane, user, tasks):
        super().__init__(world, plane, user, tasks)
        self._nodes = nodes
        self._troubles_left = self._random.choice([0, 1, 2, 3])
        self._overtakings_left = self._random.choice([0, 2, 4])
        for node in nodes:
            node.before_change = self._before_change
            node.after_start = partial(self._trouble, chance=0.2)
            node.after_exit = partial(self._overtake, kind="change at an exit", chance=0.6)

    def before_operation(self):
        super().before_operation()
        for node in self._nodes:
            for run in node.running():
                self._trouble(node, run, chance=0.2)
            if node.running():
                self._strike(node, chance=0.03)
            if node.running() and self._world.faults.happens("memory pressure", 0.015):
                self._world.note(f"{node.name} runs out of memory")
                node.short_of_memory_since = min(node.short_of_memory_since, self._world.now)
                node.short_of_memory_until = self._world.now + self._lasting(12)

    def _before_change(self, node, uid):
        """Perhaps hit the kubelet, or hold its call back while the user changes the pod."""
        if self._world.faults.have_ended:
            return 0.0
        self._strike(node, chance=0.02)
        is_overtaken = self._overtake(node, uid, "change during a CRI call", chance=0.15)
        return self._lasting(0.01, 0.1, 1, 1) if is_overtaken else 0.0

    def _overtake(self, node, uid, kind, chance):
        """Perhaps let the user change a pod at this moment, and return whether that happens."""
        pod = node.history.current(uid)
        if self._world.faults.have_ended or not (pod and self._overtakings_left and self._random.random() < chance):
            return False
        self._overtakings_left -= 1
        self._world.count(kind)
        self._loop.deliver(lambda: self._tasks.create_task(self._user.interfere(pod)))
        return True

    def _strike(self, node, chance):
        process = node.kubelet.process
        blows = {
            "kubelet stall": partial(self._stall, process),
            "kubelet crash": process.kill,
            "kubelet SIGTERM": partial(self.terminate, process),
            "lost CRI connection": node.daemon.disconnect,
        }
        for kind, blow in blows.items():
            if self._blows_left and self._world.faults.happens(kind, chance):
                self._blows_left -= 1
                self._world.timeline.after(self._lasting(0.001, 0.02, 0.5), partial(self._unless_ended, blow))

    def _trouble(self, node, run, chance):
        if self._world.faults.have_ended or not self._troubles_left or self._random.random() >= chance:
            return
        self._troubles_left -= 1
        commands = [name for name in ("livenessProbe", "startupProbe", "readinessProbe") if run.spec.HasField(name)]
        commands += ["postStart"] * run.spec.lifecycle.HasField("postStart")
        kind = self._random.choice(["process", "process", "supervisor", *commands * 2])
        self._world.count(f"failing {kind}")
        if self._world.faults.happens("unreachable API server", 0.2):  # so the kubelet cannot report the trouble
            self._plane.network.cut_off(node.kubelet.process.name, self._lasting(10, 28))
        if kind in commands:
            run.failing[kind] = self._world.now + self._lasting(6) if kind == "readinessProbe" else math.inf
        elif kind == "process":
            code = self._random.choice([0, 1, RESTART_ALL_CODE, RESTART_ALL_CODE])
            node.daemon.loop.call_later(self._lasting(0.001, 0.03, 1), run.process.crash, code)
        else:
            node.daemon.loop.call_later(self._lasting(0.001, 0.03, 1), self._kill_supervisor, node, run)

    def _kill_supervisor(self, node, run):
        if run.is_running and not run.is_lost:
            self._world.note(f"the supervisor of {run} dies")
            for other in node.running():
                other.is_lost |= other.sandbox_id == run.sandbox_id
            node.runtime.state.sandboxes[run.sandbox_id].supervisor.die()
