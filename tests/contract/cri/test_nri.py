"""NRI, tested with an independent plugin that implements the socket, its two framings, and the messages."""

import os
import socket
import stat
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import nri_pb2 as nri
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import ttrpc_pb2 as ttrpc

pytestmark = [pytest.mark.root, pytest.mark.xdist_group("cri-nri")]

PLUGIN, RUNTIME, REQUEST, RESPONSE = 1, 2, 1, 2
PACKAGE = "nri.pkg.api.v1alpha1"
ALL = (1 << 11) - 1
CONTAINER_EVENTS = ["CreateContainer", "PostCreateContainer", "StartContainer", "PostStartContainer", "StopContainer"]
DEFAULT_DEVICES = ("console", "full", "null", "ptmx", "random", "tty", "urandom", "zero")
"""Devices that every container has."""
Handler = Callable[[Any], Any]


class Refused(Exception):
    """A plugin's error response; ``code`` is a gRPC status code."""

    def __init__(self, text: str, code: int = 2) -> None:
        super().__init__(text)
        self.code = code


class Plugin:
    """A plugin. ``handlers`` maps methods to handlers that return a message or raise Refused. Other methods succeed."""

    def __init__(
        self, path: Path, name: str = "one", index: str = "10", events: int = ALL, **handlers: Handler
    ) -> None:
        self.events, self.handlers = (
            events,
            {"Configure": self._configure, "Synchronize": self._synchronize, **handlers},
        )
        self.heard: list[tuple[str, Any]] = []
        self.pods: list[str] = []
        self.containers: list[str] = []
        self.ready = threading.Event()
        self._responses: dict[int, ttrpc.Response] = {}
        self._changed = threading.Condition()
        self._writing = threading.Lock()
        self._stream = -1
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(str(path))
        threading.Thread(target=self._read, daemon=True).start()
        try:
            self.call("RegisterPlugin", nri.RegisterPluginRequest(plugin_name=name, plugin_idx=index))
        except Refused:
            self.close()
            raise

    def call(self, method: str, request: Any) -> bytes:
        """Call the runtime. Raises Refused."""
        self._stream += 2
        stream = self._stream
        body = ttrpc.Request(service=f"{PACKAGE}.Runtime", method=method, payload=request.SerializeToString())
        self._write(RUNTIME, stream, REQUEST, body)
        with self._changed:
            assert self._changed.wait_for(lambda: stream in self._responses, 60), method
        response = self._responses[stream]
        if response.status.code:
            raise Refused(response.status.message, response.status.code)
        return response.payload

    def close(self) -> None:
        """Disconnect."""
        self.socket.close()

    def methods(self, **expected: str) -> list[str]:
        """Return the calls that the plugin received about a pod or container."""
        kind, name = next(iter(expected.items()))
        return [method for method, request in self.heard if getattr(request, kind).id == name]

    def _configure(self, request: Any) -> nri.ConfigureResponse:
        return nri.ConfigureResponse(events=self.events)

    def _synchronize(self, request: Any) -> nri.SynchronizeResponse:
        return nri.SynchronizeResponse(more=request.more)

    def _read(self) -> None:
        streams = {PLUGIN: b"", RUNTIME: b""}
        try:
            while True:
                connection, length = struct.unpack(">II", self._exactly(8))
                streams[connection] += self._exactly(length)
                while len(buffer := streams[connection]) >= 10:
                    size, stream, kind, _ = struct.unpack_from(">IIBB", buffer)
                    if len(buffer) < 10 + size:
                        break
                    streams[connection] = buffer[10 + size :]
                    self._take(stream, kind, buffer[10 : 10 + size])
        except OSError:
            pass

    def _exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += more
        return data

    def _take(self, stream: int, kind: int, payload: bytes) -> None:
        if kind == RESPONSE:
            with self._changed:
                self._responses[stream] = ttrpc.Response.FromString(payload)
                self._changed.notify_all()
        else:
            threading.Thread(
                target=self._respond, args=(stream, ttrpc.Request.FromString(payload)), daemon=True
            ).start()

    def _respond(self, stream: int, request: ttrpc.Request) -> None:
        kinds = {
            "Configure": nri.ConfigureRequest,
            "Synchronize": nri.SynchronizeRequest,
            "StateChange": nri.StateChangeEvent,
        }
        body = kinds.get(request.method, nri.LifecycleRequest).FromString(request.payload)
        if request.method == "Synchronize":
            self.pods += [pod.id for pod in body.pods]
            self.containers += [container.id for container in body.containers]
        elif request.method != "Configure":
            self.heard.append((request.method, body))
        response = ttrpc.Response()
        try:
            answer = self.handlers.get(request.method, lambda _: nri.Empty())(body)
            response.payload = answer.SerializeToString()
        except Refused as err:
            response.status.code, response.status.message = err.code, str(err)
        try:
            self._write(PLUGIN, stream, RESPONSE, response)
        except OSError:
            return
        if request.method == "Synchronize" and not body.more:
            self.ready.set()

    def _write(self, connection: int, stream: int, kind: int, body: Any) -> None:
        data = body.SerializeToString()
        frame = struct.pack(">IIBB", len(data), stream, kind, 0) + data
        with self._writing:
            # Send in two chunks: the receiver must not depend on chunk boundaries.
            for piece in (frame[:7], frame[7:]):
                self.socket.sendall(struct.pack(">II", connection, len(piece)) + piece)


@pytest.fixture
def runtime(with_nri: Any) -> Iterator[Any]:
    """A daemon that accepts plugins. Each test must leave it without pods."""
    yield with_nri
    with_nri.remove_all()
    with_nri.assert_clean()


@pytest.fixture
def plug(runtime: Any) -> Iterator[Callable[..., Plugin]]:
    """``plug(name, index, events, Method=handler...)`` returns a ready plugin."""
    plugins: list[Plugin] = []

    def call(*args: Any, wait: bool = True, **handlers: Any) -> Plugin:
        plugin = Plugin(runtime.base / "nri.sock", *args, **handlers)
        plugins.append(plugin)
        if wait:
            settle(runtime, plugin)
        return plugin

    yield call
    for plugin in plugins:
        plugin.close()


def settle(runtime: Any, plugin: Plugin) -> None:
    """Wait until the plugin receives calls, which is shortly after it responds to Synchronize."""
    assert plugin.ready.wait(60)

    def asked() -> bool:
        sandbox_id, _ = runtime.run_sandbox()
        runtime.remove(sandbox_id)
        return bool(plugin.heard)

    until(asked, "a plugin that is asked")
    plugin.heard.clear()


def adjusting(adjust: nri.ContainerAdjustment) -> Handler:
    return lambda _: nri.CreateContainerResponse(adjust=adjust)


def refusing(text: str, code: int = 2) -> Handler:
    def answer(_: Any) -> Any:
        raise Refused(text, code)

    return answer


def test_a_plugin_receives_pod_lifecycle_events_in_order(runtime: Any, plug: Any) -> None:
    plugin = plug()
    sandbox = runtime.run_sandbox(runtime.sandbox_config(labels={"l": "1"}, annotations={"a": "2"}))
    config = runtime.container_config("sh", "-c", "exit 3", labels={"c": "4"})
    container = runtime.create(sandbox, config)
    runtime.start_container(container)
    runtime.exited(container)
    until(lambda: "StopContainer" in plugin.methods(container=container), "the end without a request")
    runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    runtime.remove(sandbox[0])
    until(lambda: "RemovePodSandbox" in plugin.methods(pod=sandbox[0]), "the end of the pod")
    received = [method for method in plugin.methods(pod=sandbox[0]) if not method.startswith("Post")]
    assert received == [
        "RunPodSandbox",
        *("CreateContainer", "StartContainer", "StopContainer", "RemoveContainer"),
        *("StopPodSandbox", "RemovePodSandbox"),
    ]
    assert set(CONTAINER_EVENTS) <= set(plugin.methods(container=container))
    pod = next(request.pod for method, request in plugin.heard if method == "RunPodSandbox")
    metadata = sandbox[1].metadata
    assert (pod.name, pod.namespace, pod.uid) == (metadata.name, metadata.namespace, metadata.uid)
    assert dict(pod.labels) == {"l": "1"} and dict(pod.annotations) == {"a": "2"} and pod.ips[0].startswith("10.250.")
    ended = next(request.container for method, request in plugin.heard if method == "StopContainer")
    assert (ended.name, ended.exit_code, ended.state) == ("c", 3, nri.CONTAINER_STATE_STOPPED)
    assert dict(ended.labels) == {"c": "4"} and list(ended.args) == ["sh", "-c", "exit 3"]


def test_a_plugin_gets_only_the_events_that_it_subscribed_to(runtime: Any, plug: Any) -> None:
    first = plug("first", "00")
    other = plug("other", "50", 1 << nri.STOP_POD_SANDBOX - 1)
    sandbox, _ = runtime.run_sandbox()
    runtime.remove(sandbox)
    until(lambda: "RemovePodSandbox" in first.methods(pod=sandbox), "the first one")
    assert other.methods(pod=sandbox) == ["StopPodSandbox"]


def test_adjustments_are_applied(runtime: Any, plug: Any, tmp_path: Path) -> None:
    device = next(
        path for path in sorted(Path("/dev").iterdir()) if path.is_char_device() and path.name not in DEFAULT_DEVICES
    )
    number = device.stat().st_rdev
    adjust = nri.ContainerAdjustment(
        annotations={"from": "plugin", "-old": ""},
        env=[
            nri.KeyValue(key="ADDED", value="yes"),
            nri.KeyValue(key="CHANGED", value="new"),
            nri.KeyValue(key="-GONE"),
        ],
        mounts=[nri.Mount(destination="/given", type="bind", source=str(tmp_path), options=["rbind", "ro"])],
        args=["sh", "-c", "echo $ADDED $CHANGED $GONE; exec sleep 1000"],
    )
    adjust.linux.devices.add(path=str(device), type="c", major=os.major(number), minor=os.minor(number))
    adjust.linux.resources.memory.limit.value = 96 << 20
    adjust.linux.oom_score_adj.value = 400
    (tmp_path / "file").write_text("from the node")
    plug(CreateContainer=adjusting(adjust))
    config = runtime.container_config("true", annotations={"old": "1", "kept": "2"})
    for key, value in (("CHANGED", b"old"), ("GONE", b"x")):
        config.envs.add(key=key, value=value)
    container = runtime.create(runtime.run_sandbox(), config)
    runtime.start_container(container)
    until(lambda: runtime.log_of(container).endswith("F yes new\n"), "its words")
    assert runtime.sh(container, "cat /given/file") == "from the node"
    assert runtime.exec(container, "touch", "/given/new").exit_code != 0
    assert runtime.sh(container, "cat /proc/self/oom_score_adj") == "400"
    assert runtime.sh(container, f"stat -c %t:%T {device}") == f"{os.major(number):x}:{os.minor(number):x}"
    status = runtime.status(container)
    assert dict(status.annotations) == {"kept": "2", "from": "plugin"}
    assert status.resources.linux.memory_limit_in_bytes == 96 << 20


@pytest.mark.parametrize(
    ("adjust", "says"),
    [
        (nri.ContainerAdjustment(hooks=b"\n\x00"), "hooks"),
        (nri.ContainerAdjustment(rlimits=[b""]), "rlimits"),
        (nri.ContainerAdjustment(linux=nri.LinuxContainerAdjustment(seccomp_policy=b"\n\x00")), "seccomp_policy"),
        (nri.ContainerAdjustment(linux=nri.LinuxContainerAdjustment(cgroups_path="/x")), "cgroups_path"),
        (nri.ContainerAdjustment(mounts=[nri.Mount(destination="/x", type="tmpfs", source="x")]), "tmpfs"),
        (
            nri.ContainerAdjustment(
                linux=nri.LinuxContainerAdjustment(
                    devices=[nri.LinuxDevice(path="/dev/null", type="c", major=7, minor=7)]
                )
            ),
            "7:7",
        ),
    ],
)
def test_an_unsupported_adjustment_is_refused(runtime: Any, plug: Any, adjust: Any, says: str) -> None:
    plugin = plug(CreateContainer=adjusting(adjust))
    sandbox = runtime.run_sandbox()
    before = runtime.traces()
    config = runtime.container_config("true")
    text = runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: runtime.create(sandbox, config))
    assert says in text and "one" in text
    runtime.assert_nothing_new(before)
    del plugin.handlers["CreateContainer"]
    runtime.create(sandbox, runtime.container_config("true"))


def test_a_plugin_error_leaks_nothing_and_other_plugins_are_notified(runtime: Any, plug: Any) -> None:
    agreeing = plug("agreeing", "00")
    plugin = plug("refusing", "90")
    plugin.handlers["RunPodSandbox"] = refusing("no pods today")
    agreeing.heard.clear()
    config = runtime.sandbox_config()
    assert "no pods today" in runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: runtime.run_sandbox(config))
    runtime.assert_clean()
    assert [method for method, _ in agreeing.heard] == ["RunPodSandbox", "StopPodSandbox", "RemovePodSandbox"]
    del plugin.handlers["RunPodSandbox"]
    sandbox = runtime.run_sandbox(config)
    plugin.handlers["CreateContainer"] = refusing("no containers")
    container_config = runtime.container_config("sleep", "1000")
    assert "no containers" in runtime.assert_fails(
        grpc.StatusCode.UNKNOWN, lambda: runtime.create(sandbox, container_config)
    )
    assert not runtime.cri.ListContainers(cri.ListContainersRequest()).containers
    assert agreeing.heard[-1][0] == "RemoveContainer"
    del plugin.handlers["CreateContainer"]
    container = runtime.create(sandbox, container_config)
    plugin.handlers["StartContainer"] = refusing("not yet")
    assert "not yet" in runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: runtime.start_container(container))
    del plugin.handlers["StartContainer"]
    runtime.start_container(container)
    assert runtime.status(container).state == cri.CONTAINER_RUNNING


def test_nothing_is_listed_before_plugins_have_approved_it(runtime: Any, plug: Any) -> None:
    reached = threading.Event()
    go = threading.Event()

    def slow(_: Any) -> Any:
        reached.set()
        assert go.wait(60)
        return nri.Empty()

    plugin = plug()
    plugin.handlers["RunPodSandbox"] = slow
    call = runtime.cri.RunPodSandbox.future(cri.RunPodSandboxRequest(config=runtime.sandbox_config()))
    assert reached.wait(60)
    assert not runtime.cri.ListPodSandbox(cri.ListPodSandboxRequest()).items
    (hidden,) = [request.pod.id for method, request in plugin.heard]
    status = cri.PodSandboxStatusRequest(pod_sandbox_id=hidden)
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: runtime.cri.PodSandboxStatus(status))
    go.set()
    assert call.result(60).pod_sandbox_id == hidden


def test_conflicting_adjustments_from_two_plugins_are_rejected(runtime: Any, plug: Any) -> None:
    for name, index in (("late", "20"), ("early", "10")):
        plug(name, index, CreateContainer=adjusting(nri.ContainerAdjustment(env=[nri.KeyValue(key="X", value=name)])))
    sandbox = runtime.run_sandbox()
    config = runtime.container_config("true")
    text = runtime.assert_fails(grpc.StatusCode.UNKNOWN, lambda: runtime.create(sandbox, config))
    assert "early and late both change env X" in text


def test_limits_are_changed_by_plugins(runtime: Any, plug: Any) -> None:
    def halved(request: Any) -> Any:
        response = nri.UpdateContainerResponse()
        update = response.update.add(container_id=request.container.id)
        update.linux.resources.memory.limit.value = request.linux_resources.memory.limit.value // 2
        return response

    plugin = plug(UpdateContainer=halved)
    container = runtime.run(runtime.run_sandbox())
    change = cri.LinuxContainerResources(memory_limit_in_bytes=128 << 20)
    runtime.cri.UpdateContainerResources(cri.UpdateContainerResourcesRequest(container_id=container, linux=change))
    assert runtime.status(container).resources.linux.memory_limit_in_bytes == 64 << 20
    request = nri.UpdateContainersRequest()
    for name in (container, "0" * 64):
        request.update.add(container_id=name).linux.resources.memory.limit.value = 80 << 20
    failed = nri.UpdateContainersResponse.FromString(plugin.call("UpdateContainers", request)).failed
    assert [update.container_id for update in failed] == ["0" * 64]
    assert runtime.status(container).resources.linux.memory_limit_in_bytes == 80 << 20
    with pytest.raises(Refused, match="evicting containers is not supported"):
        plugin.call("UpdateContainers", nri.UpdateContainersRequest(evict=[b"\n\x01x"]))


def test_a_late_plugin_is_synchronized_with_all_state(runtime: Any, plug: Any) -> None:
    sandbox = runtime.run_sandbox()
    before = runtime.create(sandbox, runtime.container_config("true", name="before"))
    reached = threading.Event()
    go = threading.Event()

    def slow(_: Any) -> Any:
        reached.set()
        assert go.wait(60)
        return nri.SynchronizeResponse()

    plugin = plug(Synchronize=slow, wait=False)
    assert reached.wait(60)
    config = runtime.container_config("true", name="meanwhile")
    request = cri.CreateContainerRequest(pod_sandbox_id=sandbox[0], config=config, sandbox_config=sandbox[1])
    call = runtime.cri.CreateContainer.future(request)
    assert (plugin.pods, plugin.containers) == ([sandbox[0]], [before])
    go.set()
    container = call.result(60).container_id
    assert "CreateContainer" in plugin.methods(container=container)


def test_older_plugins_receive_state_changes(runtime: Any, plug: Any) -> None:
    unimplemented = refusing("unknown", 12)
    plugin = plug("old", "10", 0b11, RunPodSandbox=unimplemented, StopPodSandbox=unimplemented, wait=False)
    assert plugin.ready.wait(60)

    def heard() -> bool:
        sandbox, _ = runtime.run_sandbox()
        runtime.remove(sandbox)
        return any(method == "StateChange" for method, _ in plugin.heard)

    until(heard, "a state change")
    events = [request.event for method, request in plugin.heard if method == "StateChange"]
    assert events[:2] == [nri.RUN_POD_SANDBOX, nri.STOP_POD_SANDBOX]


def test_a_plugin_that_dies_blocks_nothing(runtime: Any, plug: Any) -> None:
    plugin = plug()

    def dying(_: Any) -> Any:
        plugin.socket.shutdown(socket.SHUT_RDWR)
        return nri.Empty()

    plugin.handlers["CreateContainer"] = dying
    container = runtime.run(runtime.run_sandbox())
    assert runtime.sh(container, "echo fine") == "fine"


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">II", 2, 0xFFFFFFFF),
        struct.pack(">II", 2, 14) + struct.pack(">IIBB", 4, 1, 1, 0) + b"\xff\xff\xff\xff",
        struct.pack(">II", 2, 10) + struct.pack(">IIBB", 0xFFFFFFFF, 1, 1, 0),
    ],
)
def test_malformed_data_closes_only_its_own_connection(runtime: Any, plug: Any, garbage: bytes) -> None:
    plugin = plug()
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.connect(str(runtime.base / "nri.sock"))
        stranger.settimeout(60)
        stranger.sendall(garbage)
        assert stranger.recv(1) == b""
    sandbox, _ = runtime.run_sandbox()
    assert plugin.methods(pod=sandbox) == ["RunPodSandbox"]


def test_a_plugin_with_a_bad_name_or_index_is_refused(runtime: Any) -> None:
    for name, index in (("", "10"), ("x", "1"), ("x", "ab")):
        with pytest.raises(Refused, match="index of two digits"):
            Plugin(runtime.base / "nri.sock", name, index).close()


def test_the_socket_is_private(runtime: Any) -> None:
    assert stat.S_IMODE((runtime.base / "nri.sock").stat().st_mode) == 0o600
