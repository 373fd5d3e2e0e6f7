"""The faults that are aimed at a moment of activity. Those of single calls are in ``transport.py`` and ``store.py``."""

import asyncio
from functools import partial

from sim.cluster.history import kind_of
from sim.cluster.transport import metadata_of
from sim.cluster.user import NAMESPACE, STORAGE

EXIT_S = 45
"""How long a component may take to exit after SIGTERM, not counting stalls."""


class Disturbances:
    """Disturbs a component while it sends a write, and the watches that would show that write."""

    def __init__(self, world, plane, user, tasks):
        self._world = world
        self._random = world.random
        self._plane = plane
        self._user = user
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._interferences_left = self._random.choice([0, 2, 4])
        self._blows_left = 2
        self.end_at = 0.0
        """The time at which the last stall or lag ends."""
        plane.network.observers.append(self._on_write)
        plane.history.observers.append(self._after_write)
        world.crashes |= {component.process.name: self._crash for component in plane.components}

    def _lasting(self, *choices_s):
        seconds = self._random.choice(choices_s) * self._random.uniform(0.7, 1.3)
        self.end_at = max(self.end_at, self._world.now + seconds)
        return seconds

    def before_operation(self):
        """Perhaps let the clock jump."""
        if self._world.faults.happens("clock jump", 0.03):
            self._plane.jump_clock(self._random.choice([-45, 45, 400, 4000]))

    def _hide(self, write):
        """Perhaps keep some watches from showing a write, while the watches of other kinds go on."""
        happens = self._world.faults.happens
        if write.actor == "user":
            chance = 0.25 if write.method == "Delete" else 0.08
        else:
            chance = 0.03 if write.method in ("Create", "Bind") else 0.005
        for call in self._watches(write.kind):
            if happens("expired watch", chance):
                self._world.note(f"{call} expires")
                call.lag(self._lasting(0.1, 0.5, 3))
                call.fail("OUT_OF_RANGE", "too old resource version")
            elif happens("lagging watch", 2 * chance):
                call.lag(self._lasting(0.1, 0.5, 3))
            elif happens("broken watch", chance / 4):
                call.lag(self._lasting(0.01, 1))
                call.fail("UNAVAILABLE", "the watch broke")

    def _on_write(self, call):
        if call.kind == "Event" or self._world.faults.have_ended:
            return
        self._hide(call)
        if call.actor == "user":
            if (call.method, call.kind) == ("Delete", "Node") and self._world.faults.happens("absent node", 0.6):
                self._keep_kubelets_away()
            return
        self._interfere(call)
        if call.kind == "Node" and call.peer.role == "controllers" and self._random.random() < 0.3:
            call.delay_s += self._lasting(0.1, 1)  # the user does not interfere with these, but other nodes can
        supervised = [component.process for component in self._plane.components]
        is_aimed = call.peer.process in supervised and self._random.random() < 0.7
        process = call.peer.process if is_aimed else self._random.choice(supervised)
        chance = 0.003 if call.method == "Update" else 0.015  # most updates are only the last step of some work
        blows = {"stall": self._stall, "crash": self._crash, "SIGTERM": self.terminate, "partition": self._cut_off}
        for kind, blow in blows.items():
            if self._blows_left and self._world.faults.happens(kind, chance):
                self._blows_left -= 1
                steps = self._random.choice([1, 1, 2, 3, 5, 8])
                process.after_steps(steps, partial(self._unless_ended, blow, process))

    def _unless_ended(self, blow, *arguments):
        """Cause a planned fault, unless the faults have ended. A late one would go on while the goals are checked."""
        if not self._world.faults.have_ended:
            blow(*arguments)

    def _after_write(self, write):
        """Perhaps let the writer crash, or let the user change the object while one watch lags."""
        if write.call is None or write.kind == "Lease":
            return
        moment = f"{write.actor}'s {write.call.method} of a {write.kind}"
        self._world.after_call(write.call.peer.name, moment, share=0.04)
        if write.kind in (*self._user.kinds, "Pod", *STORAGE):
            phase = getattr(getattr(write.obj, "status", None), "phase", "")
            objects = [write.obj, *self._user.neighbors(write.obj)]
            share = 0.3 if len(objects) > 1 else 0.06  # most of these races need two watches that disagree
            if self._world.faults.is_aimed_at("change behind a watch", f"{moment} {phase}", share):
                self._change_behind_watch(objects)

    def _change_behind_watch(self, objects):
        """Let the user change an object and its neighbors, while some components see one of their kinds late."""
        kind = kind_of(self._random.choice(objects))
        watches = self._watches(kind)
        for watch in self._random.sample(watches, (len(watches) + 1) // 2):
            # The lag begins either before or after the watch has shown the latest write.
            lag = partial(watch.lag, self._lasting(1, 4, 8))
            self._world.timeline.after(self._random.choice([0, 4]) * self._world.faults.latency(), lag)
        self._loop.deliver(lambda: self._tasks.create_task(self._user.change_together(objects)))

    def _watches(self, kind):
        return [call for call in self._plane.network.calls if call.method == "Watch" and call.kind == kind]

    def _interfere(self, call):
        """Hold a request or its reply back while the user changes its object, or the owner of a new object."""
        obj = self._plane.history.get(call.kind, call.name, NAMESPACE)
        if call.method == "Create" and (owners := metadata_of(call.request.object).ownerReferences):
            obj = self._plane.history.current(owners[0].uid)
        chance = {"Delete": 0.3, "Create": 0.05, "Update": 0.03}.get(call.method, 0.12) / (
            3 if call.actor == "kubelet" else 1
        )
        if obj and self._interferences_left and self._random.random() < chance:
            self._interferences_left -= 1
            self._world.count("interference")
            self._world.note(f"{call} is held back")
            if self._random.random() < 0.75:
                call.delay_s += self._lasting(0.1, 1)
            else:
                call.reply_at = self._world.now + self._lasting(0.1, 1)
            self._loop.deliver(lambda: self._tasks.create_task(self._user.interfere(obj)))

    def _keep_kubelets_away(self):
        """Keep a deleted node from registering again, usually until its pods have been collected."""
        network = self._plane.network
        for name in sorted({call.peer.name for call in network.calls if call.peer.role == "kubelet"}):
            network.cut_off(name, self._lasting(50))

    def _stall(self, process):
        process.stall(self._lasting(1, 12, 20, 50))

    def _crash(self, process):
        process.kill()

    def _cut_off(self, process):
        self._plane.network.cut_off(process.name, self._lasting(0.01, 3, 20, 50))

    def terminate(self, process):
        """Send SIGTERM, and check that the process exits in time and leaves no task behind."""

        def check_exit():
            is_excused = process.stalled_until > self._world.now - EXIT_S
            self._world.check(is_excused or not process.is_alive, f"{process.name} does not exit after SIGTERM")

        def check_tasks():
            left = [task for task in process.tasks() if task.get_name() != "handler"]
            was_killed = any(task.get_name() == process.name for task in left)
            self._world.check(was_killed or not left, f"tasks have outlived {process.name}: {left}")

        process.on_exit.append(check_tasks)
        process.terminate()
        self._world.timeline.after(EXIT_S, check_exit)
