"""A user works with a cluster while faults happen. After each round, the faults pause, and the cluster must settle."""

import asyncio
import time
from collections import Counter
from functools import partial

from sim.cluster import agreement, goals
from sim.cluster.control_plane import ControlPlane
from sim.cluster.disturbances import Disturbances
from sim.cluster.invariants import ELECTIONS, Invariants
from sim.cluster.kubelets.runs import statuses_of
from sim.cluster.placement import allocatable_cpu
from sim.cluster.user import User

from knarr.concurrency.tasks import TaskGroup
from knarr.control.controllers.workloads import expectations
from knarr.control.hollow import main as hollow

PATIENCE_S = 180
"""How long the cluster may take to settle. The retries after five minutes must not hide a missing wake-up."""
SCHEDULING_S = 40
"""How long scheduling may take in a run without faults. This is less than the timeout for provisioning a volume."""
QUIET_S = 12
"""For how long nothing may be written at the end of a run."""
LATER_S = 3600
"""After this long at rest, a container that has recovered from its crashes must no longer be under suspicion."""


class Nodes:
    """The nodes of a run. A subclass starts them, and may add its own faults and goals."""

    count = 2
    patience_s = PATIENCE_S
    make_user = User
    make_disturbances = Disturbances

    def start(self, plane):
        """Start ``count`` nodes. Supervised processes that are added to ``plane.components`` get the usual faults."""
        raise NotImplementedError

    def decorate(self, spec):
        """Change the JSON form of a new pod spec."""

    def disturb(self):
        """Perhaps cause a fault. This is called before each operation of the user."""

    def unmet(self):
        """Return a sentence for each thing that is not yet as it should be on the nodes."""
        return []

    def is_broken(self, pod):
        """Return whether a scheduled pod has really failed, or does not work now."""
        return pod.status.phase == "Failed"

    async def break_container(self):
        """Perhaps let a container fail for good. Return whether that happened, once the cluster can know it."""
        return False


class HollowNodes(Nodes):
    """Nodes whose pods run no containers, all in one process."""

    def start(self, plane):
        plane.start_component("hollow", hollow, f"--nodes={self.count}", "--no-taint")


async def run(world, nodes=None):
    """Run the scenario, by default with hollow nodes."""
    await Scenario(world, nodes or HollowNodes()).run()


class Scenario:
    """The steps of one run."""

    def __init__(self, world, nodes):
        self._world = world
        self._nodes = nodes
        self._plane = ControlPlane(world)

    async def run(self):
        """Start the cluster, play some rounds, and sometimes stop the cluster."""
        world = self._world
        await self._start()
        async with TaskGroup() as tasks:
            self._disturbances = self._nodes.make_disturbances(world, self._plane, self._user, tasks)
            for number in range(world.random.randint(2, 3)):
                await self._play(is_first=not number)
                await self._settle(quiet_s=1)
            await self._user.suspend_cron_jobs()
            await self._settle(QUIET_S)
        await self._until(lambda: not any(self._stopping_tasks()))
        self._check_watches()
        await self._check_health()
        if world.random.random() < 0.2:
            await self._stop()

    async def _start(self):
        world = self._world
        plane = self._plane
        world.faults.stop()
        Invariants(world, plane)
        await plane.start()
        self._nodes.start(plane)
        await self._until(
            lambda: sum(allocatable_cpu(node) > 0 for node in plane.history.all("Node")) == self._nodes.count
        )
        self._user = self._nodes.make_user(world, plane)
        self._user.manifests.decorate = self._nodes.decorate
        await self._user.prepare()

    async def _until(self, condition):
        async with asyncio.timeout(PATIENCE_S):
            while not condition():  # noqa: ASYNC110 - the events are in other processes
                await asyncio.sleep(0.2)

    async def _play(self, is_first):
        rng = self._world.random
        if "CronJob" in self._user.kinds and rng.random() < 0.7:
            await asyncio.sleep((59 - time.time()) % 60)  # until just before its next run
        self._world.note("a round begins")
        self._world.faults.have_ended = False
        for number in range(rng.choice([1, 2, 3, 5])):
            self._disturbances.before_operation()
            self._nodes.disturb()
            await (self._user.populate() if is_first and not number else self._user.act())
            await asyncio.sleep(rng.choice([0, 0.02, 0.2, 2]) * rng.random())
        await asyncio.sleep(rng.uniform(0.5, 4))
        self._world.faults.stop()
        await asyncio.sleep(self._disturbances.end_at - self._world.now)
        self._world.note("the faults have ended")

    async def _settle(self, quiet_s):
        """Wait until all goals are met, and nothing has been written for ``quiet_s`` seconds."""
        world = self._world
        started_at = world.now
        pending = {}
        while True:
            noisy_s = self._plane.written_at + quiet_s - world.now
            problems = ["it keeps writing"] if noisy_s > 0 else self._unmet()
            if not problems:
                return
            pending = {goal: pending.get(goal, world.now) for goal in problems if goal.endswith(goals.UNSCHEDULED)}
            is_slow = world.faults.is_calm and any(world.now - since > SCHEDULING_S for since in pending.values())
            waited_s = world.now - started_at
            if is_slow or waited_s > self._patience_s():
                world.fail(
                    f"the cluster has not settled after {waited_s:.0f} s: {'; '.join(self._unmet() or problems)}"
                )
            await asyncio.sleep(max(noisy_s, min(1 + waited_s / 5, 7)))

    def _unmet(self):
        history = self._plane.history
        missing = ["a node is not registered"] * (len(history.all("Node")) < self._nodes.count)
        return [*missing, *goals.unmet(history), *self._nodes.unmet()]

    def _patience_s(self):
        patience_s = self._nodes.patience_s - sum(jump_s for jump_s in self._plane.jumps_s if jump_s < 0)
        has_missed = any(map(self._was_missed, self._plane.history.writes_of_kind("Pod")))
        return patience_s + expectations.TIMEOUT_S * has_missed

    def _was_missed(self, write):
        """Return whether a controller has created a pod, and a gap in its watch has hidden that.

        As in Kubernetes, the controller then waits until its expectation expires.
        """
        if write.old or write.actor == "user":
            return False
        return write.new.metadata.uid not in write.call.peer.seen_owned

    def _stopping_tasks(self):
        """Yield the canceled work of leaders. The run waits for it, so that a missed deadline is logged in time."""
        for component in self._plane.components:
            if component.process.is_alive and component.process.name.startswith(tuple(ELECTIONS)):
                tasks = component.process.tasks()
                yield from (task for task in tasks if task.get_name().startswith("lead-") and task.cancelling())

    def _check_watches(self):
        """The informers of an earlier term as the leader must have stopped."""
        calls = [call for call in self._plane.network.calls if call.method == "Watch" and call.kind == "Pod"]
        watches = Counter(call.peer.name for call in calls if call.peer.role in ELECTIONS)
        self._world.check(max(watches.values(), default=0) <= 1, f"watches of pods have leaked: {dict(watches)}")

    async def _check_health(self):
        """Check the verdicts at rest, and then at several moments of a lasting failure."""
        history = self._plane.history
        check = partial(agreement.check, self._world, history, self._nodes.is_broken)
        check(time.time() + LATER_S + sum(map(abs, self._plane.jumps_s)))
        statuses = [status for pod in history.all("Pod") for status in statuses_of(pod).values()]
        if self._plane.jumps_s or any(status.restartCount for status in statuses):
            return
        check(time.time())
        if await self._nodes.break_container():
            for _ in range(8):
                check(time.time())
                await asyncio.sleep(2)

    async def _stop(self):
        for component in reversed(self._plane.components):
            component.restarts = False
            self._disturbances.terminate(component.process)
            await self._until(lambda process=component.process: not process.is_alive)
