"""Runs liveness, readiness and startup probes.

Liveness and readiness probes begin once the startup probe has succeeded. If a liveness or startup probe fails
``failureThreshold`` times in a row, the container must be restarted. A probe that cannot be run at all counts as
neither a success nor a failure.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc

from knarr.concurrency.tasks import TaskGroup
from knarr.containers import interception
from knarr.control.api import meta
from knarr.control.kubelet.cri.runtime import CALL_TIMEOUT_S, Runtime, RuntimeCallError
from knarr.control.kubelet.decisions.env import probe_command
from knarr.control.kubelet.decisions.plan import ProbeState
from knarr.control.kubelet.decisions.state import Container
from knarr.control.kubelet.probing import redirects
from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.probing.loopback import from_node
from knarr.control.relay import http_error
from knarr.formats.units import is_number
from knarr.installation.release import KUBERNETES_MINOR
from knarr.network.cluster_addresses import addresses
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.intstr_pb2 import IntOrString

log = logging.getLogger(__name__)

OUTPUT_MAX = 10 << 10
"""The maximum number of bytes of probe output to keep, as in Kubernetes."""

ReportProbe = Callable[[core.Container, str, str], None]
"""A callback that reports a probe failure or warning, given the container, the probe's kind and a message."""


@dataclass(frozen=True)
class Streak:
    """A probe's overall result, which changes only after enough equal results in a row."""

    result: bool
    successes: int = 0
    failures: int = 0

    def after(self, ok: bool, success_threshold: int, failure_threshold: int) -> Streak:
        """Return the updated state after one more probe result."""
        successes, failures = (self.successes + 1, 0) if ok else (0, self.failures + 1)
        result = self.result
        if successes >= success_threshold:
            result = True
        elif failures >= failure_threshold:
            result = False
        return Streak(result, successes, failures)


@dataclass(frozen=True)
class ProbeResult:
    """The result of one probe request."""

    ok: bool
    message: str = ""
    """The reason for a failure, or a warning if the probe succeeded."""
    is_unknown: bool = False
    """Whether the result is unknown because the probe could not be run."""


class UnknownPort(OSError):
    """The container has no port with the name that a probe or hook uses."""


class Prober:
    """Runs the probes of a pod's containers.

    Failures go to ``on_failure``, and warnings from successful probes go to ``warn``.
    """

    def __init__(
        self,
        runtime: Runtime,
        http: Http,
        changed: Callable[[], None],
        on_failure: ReportProbe,
        warn: ReportProbe | None = None,
    ) -> None:
        self._runtime = runtime
        self._http = http
        self._changed = changed
        self._on_failure = on_failure
        self._warn = warn
        self._tasks: dict[str, asyncio.Future[None]] = {}
        self.results: dict[str, ProbeState] = {}
        self.result_counts: Counter[tuple[str, str, str]] = Counter()
        """The number of probe results by (container, probe kind, result), for metrics."""
        self._is_terminating = False

    def sync(self, pod: core.Pod, running: Mapping[str, Container], ip: str, tasks: TaskGroup) -> None:
        """Start and stop probe tasks to match the running containers.

        A terminating pod keeps only its readiness probes, because a Service may still route to the pod.
        """
        self._is_terminating = meta.is_deleting(pod)
        live = {container.id for container in running.values()}
        for container_id in [known for known in self._tasks if known not in live]:
            self._tasks.pop(container_id).cancel()
            self.results.pop(container_id, None)
        for spec in (*pod.spec.initContainers, *pod.spec.containers):
            container = running.get(spec.name)
            if container is not None and container.id not in self._tasks and _has_probe(spec):
                self.results[container.id] = _initial_state(pod, spec, container)
                probing = self._probe(spec, container, ip)
                self._tasks[container.id] = tasks.create_task(probing, name=f"probe-{spec.name}")

    def stop(self) -> None:
        """Stop all probes."""
        for task in self._tasks.values():
            task.cancel()
        self._tasks.clear()

    async def _probe(self, spec: core.Container, container: Container, ip: str) -> None:
        waits = spec.HasField("startupProbe") and not self.results[container.id].started
        if waits and not await self._until_started(spec, container, ip):
            return
        async with TaskGroup() as tasks:
            if spec.HasField("livenessProbe"):
                tasks.create_task(self._follow(spec, container, ip, "Liveness", spec.livenessProbe))
            if spec.HasField("readinessProbe"):
                tasks.create_task(self._follow(spec, container, ip, "Readiness", spec.readinessProbe))

    async def _until_started(self, spec: core.Container, container: Container, ip: str) -> bool:
        probe = spec.startupProbe
        streak = Streak(False)
        async with aclosing(self._repeat(spec, container, ip, "Startup", probe)) as results:
            async for is_ok in results:
                streak = streak.after(is_ok, 1, probe.failureThreshold or 3)
                if streak.result:
                    self._set(container, started=True)
                    break
                if streak.failures >= (probe.failureThreshold or 3):
                    self._set(container, failed="startup", grace_s=_grace(probe))
                    break
        return streak.result

    async def _follow(self, spec: core.Container, container: Container, ip: str, kind: str, probe: core.Probe) -> None:
        readiness = kind == "Readiness"
        streak = Streak(self.results[container.id].ready if readiness else True)
        async with aclosing(self._repeat(spec, container, ip, kind, probe)) as results:
            async for is_ok in results:
                streak = streak.after(is_ok, probe.successThreshold or 1, probe.failureThreshold or 3)
                if readiness:
                    self._set(container, ready=streak.result)
                elif not streak.result:
                    self._set(container, failed="liveness", grace_s=_grace(probe))
                    return

    async def _repeat(
        self, spec: core.Container, container: Container, ip: str, kind: str, probe: core.Probe
    ) -> AsyncGenerator[bool]:
        """Run a probe periodically after its initial delay, and yield whether each run succeeded.

        Unknown results are skipped.
        """
        age_s = max(0.0, time.time() - container.started_s)
        await asyncio.sleep(max(0.0, probe.initialDelaySeconds - age_s))
        while True:
            due = time.monotonic() + (probe.periodSeconds or 10)
            result = await self._run_probe(spec, container, ip, probe)
            if self._is_terminating and (kind != "Readiness" or result.is_unknown):
                return
            self._report(spec, kind, result)
            if not result.is_unknown:
                yield result.ok
            await asyncio.sleep(max(0.0, due - time.monotonic()))

    def _report(self, spec: core.Container, kind: str, result: ProbeResult) -> None:
        if result.is_unknown:
            outcome = "unknown"
        elif result.ok:
            outcome = "successful"
        else:
            outcome = "failed"
        self.result_counts[spec.name, kind, outcome] += 1
        if not result.ok:
            verdict = "errored and resulted in unknown state" if result.is_unknown else "failed"
            self._on_failure(spec, kind, f"{verdict}: {result.message}")
        elif result.message and self._warn is not None:
            self._warn(spec, kind, result.message)

    def _set(self, container: Container, **changes: object) -> None:
        old = self.results.get(container.id)
        if old is not None:
            new = replace(old, **changes)  # type: ignore[arg-type]
            if new != old:
                self.results[container.id] = new
                self._changed()

    async def _run_probe(self, spec: core.Container, container: Container, ip: str, probe: core.Probe) -> ProbeResult:
        timeout_s = probe.timeoutSeconds or 1
        handler = probe.handler
        try:
            if handler.HasField("exec"):
                return await self._exec(container, probe_command(spec, probe), timeout_s)
            async with asyncio.timeout(timeout_s):
                if handler.HasField("httpGet"):
                    return await self._http_get(spec, handler.httpGet, ip)
                if handler.HasField("tcpSocket"):
                    host, port = handler.tcpSocket.host, port_number(spec, handler.tcpSocket.port)
                    return await from_node(self._http, host, lambda _: _tcp(host or ip, port))
                return await _grpc_health(ip, handler.grpc)
        except TimeoutError:
            return ProbeResult(False, f"probe timed out after {timeout_s}s")
        except (OSError, ValueError, http_error()) as err:  # ValueError: a bad host or header
            return ProbeResult(False, str(err), is_unknown=isinstance(err, UnknownPort))

    async def _exec(self, container: Container, command: list[str], timeout_s: int) -> ProbeResult:
        request = cri.ExecSyncRequest(container_id=container.id, cmd=command, timeout=timeout_s)
        try:
            # The runtime enforces the probe's timeout. Its own delays must not get a healthy container killed.
            response = await self._runtime.call("ExecSync", request, timeout_s + CALL_TIMEOUT_S)
        except RuntimeCallError as err:
            if err.unavailable or err.missing:  # the runtime is restarting, or the container has just been removed
                return ProbeResult(True, is_unknown=True)
            return ProbeResult(False, str(err), is_unknown=err.code is not grpc.StatusCode.DEADLINE_EXCEEDED)
        output = (response.stdout + response.stderr)[-OUTPUT_MAX:].decode(errors="replace").strip()
        return (
            ProbeResult(True)
            if response.exit_code == 0
            else ProbeResult(False, output or f"exit code {response.exit_code}")
        )

    async def _http_get(self, spec: core.Container, action: core.HTTPGetAction, ip: str) -> ProbeResult:
        url = http_url(action, ip, port_number(spec, action.port))
        headers = http_headers(action, "probe")
        response = await from_node(self._http, action.host, lambda http: redirects.get(http, url, headers))
        if 300 <= response.status < 400:
            return ProbeResult(True, f"Probe terminated redirects, Response body: {response.body}"[:OUTPUT_MAX])
        ok = 200 <= response.status < 300
        return ProbeResult(ok, "" if ok else f"HTTP probe failed with statuscode: {response.status}")


def _has_probe(spec: core.Container) -> bool:
    return any(spec.HasField(name) for name in ("livenessProbe", "readinessProbe", "startupProbe"))


def _initial_state(pod: core.Pod, spec: core.Container, container: Container) -> ProbeState:
    """Return a container's probe state before its first probe. After a kubelet restart, the reported state is kept."""
    reported = (*pod.status.initContainerStatuses, *pod.status.containerStatuses)
    known = next((s for s in reported if s.containerID.endswith(container.id)), None)
    if pod.status.reason == interception.REASON:  # the status describes the host's program, not this new process
        known = None
    return ProbeState(
        ready=not spec.HasField("readinessProbe") or (known is not None and known.ready),
        started=not spec.HasField("startupProbe") or (known is not None and known.started),
    )


def _grace(probe: core.Probe) -> int | None:
    return probe.terminationGracePeriodSeconds if probe.HasField("terminationGracePeriodSeconds") else None


def http_url(action: core.HTTPGetAction, ip: str, port: int) -> str:
    """Return the URL for an httpGet action. The host defaults to the pod's IP address."""
    host = action.host or ip
    url_host = f"[{host}]" if ":" in host else host
    path = action.path if action.path.startswith("/") else f"/{action.path}"
    return f"{(action.scheme or 'HTTP').lower()}://{url_host}:{port}{path}"


def http_headers(action: core.HTTPGetAction, purpose: str) -> dict[str, str]:
    """Return the request headers for an httpGet action. Repeated headers are joined with commas."""
    values: dict[str, list[str]] = {}
    for header in action.httpHeaders:
        values.setdefault(header.name.title(), []).append(header.value)
    defaults = {"User-Agent": f"kube-{purpose}/{KUBERNETES_MINOR}"}
    return defaults | {name: ", ".join(all_) for name, all_ in values.items()}


def port_number(spec: core.Container, port: IntOrString) -> int:
    """Resolve a numeric or named container port to a number. Raises UnknownPort."""
    if port.type == 0:
        return port.intVal
    number = next((p.containerPort for p in spec.ports if p.name == port.strVal), None)
    if number is None and not is_number(port.strVal, 65535):
        raise UnknownPort(f"couldn't find port: {port.strVal} in container {spec.name}")
    return int(port.strVal) if number is None else number


async def _tcp(host: str, port: int) -> ProbeResult:
    _, writer = await asyncio.open_connection(**await addresses().dial(host, port))
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()
    return ProbeResult(True)


async def _grpc_health(ip: str, action: core.GRPCAction) -> ProbeResult:
    ip, port = addresses().locate(ip, action.port)
    host = f"[{ip}]" if ":" in ip else ip
    async with grpc.aio.insecure_channel(f"{host}:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        try:
            response = await health_pb2_grpc.HealthStub(channel).Check(
                health_pb2.HealthCheckRequest(service=action.service)
            )
        except grpc.aio.AioRpcError as err:
            return ProbeResult(False, err.details() or err.code().name)
    ok = response.status == health_pb2.HealthCheckResponse.SERVING
    return ProbeResult(ok, "" if ok else "service unhealthy (responded with status not SERVING)")
