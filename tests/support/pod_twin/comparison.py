"""Runs cases on both kubelets, and reports where their outcomes differ.

Neither kubelet says when it is done with a pod, so each step ends in one of two ways:

- It passes when the outcomes are equal, and have been the same for ``QUIET_S``. A step has to show an effect first, or
  to have none for ``NO_EFFECT_S``.
- It fails when they differ, and neither has changed for ``DIFFERENT_S``. So being faster is no difference, but being
  much slower is one. Kubernetes gets ``LATE_S`` to react at all, because its retries have long delays.
  Both kubelets get that long to renew the log of a container in a crash loop.

Load can add events and change who wins a race. So a case that differs is repeated, and the results of each side are
compared with one another. The case is excused only if Kubernetes' own result varies in the values that differed.
"""

import asyncio
import functools
import json
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from support import retries
from support.pod_twin import outcome
from support.pod_twin.cases import HOST, SIDE, Step
from support.waiting import until_async

POLL_S = 1.0
QUIET_S = 3.0
NO_EFFECT_S = 6.0
DIFFERENT_S = 20.0
LATE_S = 130.0
STEP_S = 200.0
RESOURCES = {"ConfigMap": "configmaps", "Secret": "secrets", "PersistentVolumeClaim": "persistentvolumeclaims"}
FINALIZER = "example.com/keep"
"""It keeps a deleted pod in the API, so that its final status can be compared."""


@dataclass
class Side:
    """One of the two kubelets."""

    name: str
    node: str
    url: str


class Comparison:
    """``sides``: knarr's kubelet and Kubernetes'. ``restart`` restarts both. ``directory`` is for host paths.

    ``version`` is that of Kubernetes' kubelet, such as ``v1.34.3``.
    """

    def __init__(self, session: aiohttp.ClientSession, server: str, sides, restart, directory: Path, version: str):
        self._is_1_34 = version.startswith("v1.34.")
        self._session = session
        self._server = server
        self._sides = sides
        self._restart = restart
        self._directory = directory
        self._rounds = 0
        self._steps = defaultdict(list)
        self._created_late = defaultdict(list)
        self._has_restarted = False
        self.excused = []
        self.diverged = set()
        """The names of the cases that have ended early at a deliberate difference."""
        self._pods = {}
        self._events = {}
        self._polled = asyncio.Condition()

    async def run(self, cases, at_once, attempts):
        """The differences of each case that has any, by name. Every other batch includes a restart of the kubelets."""
        found = {}
        for number, first in enumerate(range(0, len(cases), at_once)):
            batch = cases[first : first + at_once]
            restarts = number % 2 == 0
            history = defaultdict(list)
            unexplained = {}
            for attempt in range(1, attempts + 1):
                for case in batch if attempt > 1 else ():
                    retries.note(f"pod {case.name}")
                failed = await self._batch(batch, restarts)
                print(f"Differences in attempt {attempt}:\n{describe(failed)}", flush=True)
                unexplained |= failed
                for name in list(unexplained):
                    history[name].append(self._steps[name])
                    if outcome.is_excused(history[name]):
                        self.excused.append(name)
                        del unexplained[name]
                batch = [case for case in batch if case.name in unexplained]
                if not batch:
                    break
            found |= unexplained
        return found

    async def _batch(self, cases, restarts):
        self._rounds += 1
        self._has_restarted = False
        self.diverged -= {case.name for case in cases}
        self._steps = defaultdict(list)
        self._created_late = defaultdict(list)
        self._namespace = f"twin{self._rounds}"
        await self._call("POST", "namespaces", {"metadata": {"name": self._namespace}})
        ca = f"namespaces/{self._namespace}/configmaps/kube-root-ca.crt"
        await until_async(lambda: self._call("GET", ca), "the namespace's CA certificate", retry_on=AssertionError)
        polling = asyncio.create_task(self._poll())
        try:
            found = await self._each(cases, {}, self._start)
            if restarts:
                await self._restart()
                self._has_restarted = True
                found = await self._each(cases, found, lambda case: self._agree(case, "the kubelet restarts"))
            return await self._each(cases, found, self._continue)
        finally:
            polling.cancel()
            await asyncio.wait([polling])
            await self._remove_pods()

    async def _each(self, cases, found, compare):
        """``found`` with the differences that ``compare`` finds in the cases that have none yet."""
        equal = [case for case in cases if case.name not in found]
        results = await asyncio.gather(*map(compare, equal), return_exceptions=True)
        for case, result in zip(equal, results, strict=True):
            if isinstance(result, Exception):  # recorded as a difference that Kubernetes cannot excuse
                self._steps[case.name].append(({"error": repr(result)}, {}))
        results = [[repr(result)] if isinstance(result, Exception) else result for result in results]
        return found | {case.name: lines for case, lines in zip(equal, results, strict=True) if lines}

    async def _start(self, case):
        for side in self._sides:
            _create_host_files(self._host_path(case, side))
        for obj in self._expand(case, case.objects):
            await self._call("POST", self._path(obj), obj)
            if obj["kind"] == "PersistentVolumeClaim":  # a scheduler would wait for that, too
                await until_async(functools.partial(self._is_bound, obj), "the claim to be bound")
        for side in self._sides:
            pod = self._for_side(case, side, case.pod)
            pod["metadata"] |= {"name": f"{case.name}-{side.name}", "finalizers": [FINALIZER]}
            pod["spec"]["nodeName"] = side.node
            await self._call("POST", f"namespaces/{self._namespace}/pods", pod)
        return await self._agree(case, "the pod is created")

    async def _is_bound(self, claim):
        stored = await self._call("GET", f"{self._path(claim)}/{claim['metadata']['name']}")
        return stored["status"]["phase"] == "Bound"

    async def _continue(self, case):
        for step in case.steps:
            if case.name in self.diverged:
                break
            before = await self._observe(case, has_logs=not step.deletes_pod)
            await self._apply(case, step)
            if lines := await self._agree(case, step.name, before, step.deletes_pod, self._awaits(case, step)):
                return lines
        return []

    def _awaits(self, case, step):
        """Whether the pod waits for an object that the step creates. Kubernetes may notice that late."""
        missing = [f'"{obj["metadata"]["name"]}" not found' for obj in step.create]
        events = self._events[self._pods[f"{case.name}-{self._sides[1].name}"]["metadata"]["uid"]]
        return any(text in event["message"] for text in missing for event in events)

    async def _apply(self, case, step: Step):
        self._created_late[case.name] += step.create
        for obj in step.create:
            await self._call("POST", self._path(obj), obj)
        for obj in step.replace:
            await self._call("PUT", f"{self._path(obj)}/{obj['metadata']['name']}", obj)
        for obj in step.delete:
            await self._call("DELETE", f"{self._path(obj)}/{obj['metadata']['name']}")
        await self._next_poll()  # meanwhile the watches of Kubernetes' kubelet deliver these changes
        for side in self._sides:
            path = f"namespaces/{self._namespace}/pods/{case.name}-{side.name}"
            if step.patch is not None:
                await self._call("PATCH", f"{path}/{step.subresource}".rstrip("/"), step.patch)
            if step.deletes_pod:
                await self._call("DELETE", path)

    async def _agree(self, case, name, before=None, is_deleted=False, needs_effect=False):
        """Wait for the end of a step, and return its differences."""
        began = changed = time.monotonic()
        last = None
        while True:
            await self._next_poll()
            ours, reference = current = await self._observe(case, has_logs=not is_deleted)
            if self._has_restarted and not self._is_1_34 and outcome.skips_startup_probe(case.pod, ours, reference):
                self.diverged.add(case.name)
                self._steps[case.name].append((reference, reference))
                return []
            now = time.monotonic()
            if current != last:
                last = current
                changed = now
            has_reacted = before is None or _has_changed(before[1], reference)
            if is_deleted:
                has_reacted = reference["phase"] in ("Succeeded", "Failed")
            is_busy = outcome.is_busy(reference) or ((is_deleted or needs_effect) and not has_reacted)
            lines = outcome.differences(ours, reference)
            has_passed = not lines and not is_busy and now - changed >= (QUIET_S if has_reacted else NO_EFFECT_S)
            may_be_late = not has_reacted or is_busy or outcome.awaits_restart(ours, reference)
            has_settled = now - changed >= (LATE_S if may_be_late else DIFFERENT_S)
            if has_passed or has_settled or now - began >= STEP_S:
                self._steps[case.name].append(current)
                return [f"after {name}: {line}" for line in lines and [*lines, *self._failures(case)]]

    def _failures(self, case):
        """The messages of the failures on both sides, which explain many differences."""
        pods = (self._pods[f"{case.name}-{side.name}"]["metadata"] for side in self._sides)
        events = (event for pod in pods for event in self._events[pod["uid"]] if event["reason"] == "Failed")
        return sorted({f"({event['involvedObject']['name']}: {event['message']})" for event in events})

    async def _observe(self, case, has_logs):
        """The outcome on each side. The logs are read only if all else is equal, since that takes CPU time."""
        pods = [self._pods.get(f"{case.name}-{side.name}") for side in self._sides]
        outcomes = [outcome.of_status(pod, self._events[pod["metadata"]["uid"]]) if pod else {} for pod in pods]
        if self._is_1_34:
            outcomes[0] = outcome.as_in_1_34(outcomes[0])
        if has_logs and all(pods) and not outcome.differences(*outcomes):
            for side, pod, found in zip(self._sides, pods, outcomes, strict=True):
                for name in found["order"]:
                    found[f"{name} log"] = await self._log(side, pod, name, "false")
                    if found[f"{name} last state"]:
                        found[f"{name} previous log"] = await self._log(side, pod, name, "true")
            self._ignore_early_files(case, *outcomes)
        return outcomes

    def _ignore_early_files(self, case, ours, reference):
        volumes = outcome.optional_volumes(case.pod, self._created_late[case.name])
        volumes |= outcome.annotation_volumes(case.pod) if self._created_late[case.name] else set()
        for container in (*case.pod["spec"].get("initContainers", []), *case.pod["spec"]["containers"]):
            mounts = container.get("volumeMounts", [])
            for key in (f"{container['name']} log", f"{container['name']} previous log"):
                if volumes and key in ours and key in reference:
                    ours[key] = outcome.without_early_files(ours[key], reference[key], mounts, volumes)

    async def _log(self, side, pod, container, previous):
        url = f"{side.url}/containerLogs/{self._namespace}/{pod['metadata']['name']}/{container}?previous={previous}"
        try:
            async with self._session.get(url, ssl=False) as response:
                lines = outcome.of_log((await response.read()).decode(errors="replace"))
                return lines if side is self._sides[0] else outcome.with_roots_token_links(lines)
        except aiohttp.ClientError as err:  # the kubelet is restarting
            return [f"{side.name}: {type(err).__name__}"]

    async def _poll(self):
        while True:
            await asyncio.sleep(POLL_S)
            pods = await self._call("GET", f"namespaces/{self._namespace}/pods")
            events = await self._call("GET", f"namespaces/{self._namespace}/events")
            self._pods = {pod["metadata"]["name"]: pod for pod in pods["items"]}
            self._events = defaultdict(list)
            for event in events["items"]:
                if event["source"].get("component") == "kubelet":
                    self._events[event["involvedObject"]["uid"]].append(event)
            async with self._polled:
                self._polled.notify_all()

    async def _next_poll(self):
        async with self._polled, asyncio.timeout(STEP_S):
            await self._polled.wait()

    async def _remove_pods(self):
        path = f"namespaces/{self._namespace}/pods"
        await self._call("DELETE", f"{path}?gracePeriodSeconds=1")
        for pod in (await self._call("GET", path))["items"]:
            await self._call("PATCH", f"{path}/{pod['metadata']['name']}", {"metadata": {"finalizers": None}})

        async def are_gone():
            return not (await self._call("GET", path))["items"]

        await until_async(are_gone, "the pods to be removed")
        await self._call("DELETE", f"namespaces/{self._namespace}")

    def _host_path(self, case, side):
        return self._directory / self._namespace / f"{case.name}-{side.name}"

    def _for_side(self, case, side, obj):
        text = json.dumps(obj).replace(HOST, str(self._host_path(case, side)))
        return json.loads(text.replace(SIDE, f"{self._namespace}-{side.name}"))

    def _expand(self, case, objects):
        for obj in objects:
            sides = self._sides if SIDE in json.dumps(obj) else self._sides[:1]
            yield from (self._for_side(case, side, obj) for side in sides)

    def _path(self, obj):
        if obj["kind"] == "PersistentVolume":
            return "persistentvolumes"
        return f"namespaces/{self._namespace}/{RESOURCES[obj['kind']]}"

    async def _call(self, method, path, body=None):
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body)
        url = f"{self._server}/api/v1/{path}"
        async with self._session.request(method, url, data=data, headers={"Content-Type": kind}) as response:
            text = await response.text()
            assert response.ok, f"{method} {path}: {text}"
            return json.loads(text)


def describe(found):
    """The result of ``Comparison.run`` as text."""
    return "\n".join(f"{name}: {line}" for name, lines in found.items() for line in lines)


def _has_changed(before, after):
    """Whether a step has had an effect. An outcome has logs only while the two statuses are equal."""
    ignored = {key for key in before.keys() ^ after.keys() if key.endswith("log")}
    ignored |= {"is current", "drops Normal", "drops Warning"}
    return any(before.get(key) != after.get(key) for key in (before.keys() | after.keys()) - ignored)


def _create_host_files(directory):
    """Create what the cases' hostPath volumes refer to."""
    (directory / "directory").mkdir(parents=True)
    (directory / "directory/a").write_text("on the host\n")
    (directory / "file").write_text("on the host\n")
    (directory / "link").symlink_to("directory")
