"""A workload for a host that crashes, which remembers what the host has acknowledged and checks it afterwards.

A fact is the name of a ``read_*`` method with its arguments. Each request declares the values that it gives to facts.
Once it is acknowledged, only these are allowed; if it is interrupted, the earlier ones are allowed too.

A scenario prepares objects of its own and returns its last step, so that a test can cut the power right after it.
"""

import io
import itertools
import shutil
import subprocess
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

import grpc
from docker.errors import NotFound

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc
from support.crash_host import REGISTRY, Host
from support.ptrace import USES_PTRACE
from support.waiting import until

BASE = "base"
Fact = tuple[str, ...]
Step = Callable[[], None]
_numbers = itertools.count()


def archive(files: dict[str, str]) -> bytes:
    """A tar archive of text files."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return buffer.getvalue()


@cache
def base_archive() -> bytes:
    """The files of the image ``BASE``: busybox with its libraries, and a file for new volumes."""
    busybox = str(shutil.which("busybox"))
    libraries = subprocess.run(["ldd", busybox], capture_output=True, text=True).stdout.split()
    buffer = io.BytesIO(archive({"seed/file": "seed"}))
    with tarfile.open(fileobj=buffer, mode="a") as tar:
        tar.add(Path(busybox).resolve(), "bin/busybox")
        for path in (word for word in libraries if word.startswith("/")):
            tar.add(Path(path).resolve(), path)
        for applet in ("sh", "sleep", "dd", "cat", "true"):
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            tar.addfile(link)
    return buffer.getvalue()


class Workload:
    """The requests of one thread."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.api = host.client()
        self.allowed: dict[Fact, set[Any]] = {}
        self.is_cut = threading.Event()
        """Set before the power is cut: later responses guarantee nothing."""
        self.on_request: Step = lambda: None

    @contextmanager
    def _request(self, changes: dict[Fact, Any]) -> Iterator[None]:
        for fact, value in changes.items():
            self.allowed.setdefault(fact, {None}).add(value)
        self.on_request()
        yield
        if self.is_cut.is_set():
            raise ConnectionError("the power is cut")
        self.allowed |= {fact: {value} for fact, value in changes.items()}

    def check(self) -> None:
        """Check that every fact has an allowed value."""
        self.api.close()
        actual = {fact: getattr(self, f"read_{fact[0]}")(*fact[1:]) for fact in self.allowed}
        lost = {fact: (value, self.allowed[fact]) for fact, value in actual.items() if value not in self.allowed[fact]}
        assert not lost, f"facts with their actual and allowed values: {lost}"

    def clear(self) -> None:
        """Check that every container can be started, then remove everything and check that nothing is left."""
        api = self.api
        for container in api.containers(all=True, filters={"status": ["created", "exited"]}):
            api.start(container)
        for container in api.containers(all=True):
            api.remove_container(container, force=True, v=True)
        with self._runtime() as runtime:
            for pod in runtime.ListPodSandbox(cri.ListPodSandboxRequest()).items:
                runtime.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=pod.id))
        for volume in api.volumes()["Volumes"]:
            assert volume["Name"].startswith("object"), "an anonymous volume has outlived its container"
            api.remove_volume(volume["Name"])
        api.prune_networks()
        assert api.info()["Warnings"] == self.host.usual_warnings
        with suppress(AssertionError):
            until(lambda: not self.host.leaks(), timeout_s=30)
        assert self.host.leaks() == {}

    # --- facts: None means that the object does not exist

    def _inspect(self, container: str) -> dict[str, Any] | None:
        try:
            return self.api.inspect_container(container)
        except NotFound:
            return None

    def read_container(self, name: str) -> bool | None:
        return self._inspect(name) and True

    def read_running(self, name: str) -> bool | None:
        return (container := self._inspect(name)) and (container["State"]["Running"] or None)

    def read_file(self, container: str, path: str) -> str | None:
        try:
            chunks, _ = self.api.get_archive(container, path)
        except NotFound:
            return None
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            return tar.extractfile(tar.next()).read().decode()

    def read_image(self, name: str) -> str | None:
        try:
            container = self.api.create_container(name, "true")["Id"]
        except NotFound:
            return None
        text = self.read_file(container, "/file")
        self.api.remove_container(container)
        return text or ""

    def read_pushed(self, name: str) -> bool | None:
        try:
            return bool(self.api.inspect_distribution(name))
        except NotFound:
            return None

    def read_cached(self, name: str) -> bool | None:
        return "Using cache" in self._build(name, None) or None

    def read_volume(self, name: str) -> str | None:
        try:
            return (self.api.inspect_volume(name)["Labels"] or {}).get("name", "")
        except NotFound:
            return None

    def read_network(self, name: str) -> bool | None:
        return any(network["Name"] == name for network in self.api.networks()) or None

    def read_pod(self, name: str) -> bool | None:
        with self._runtime() as runtime:
            pods = runtime.ListPodSandbox(cri.ListPodSandboxRequest()).items
        return any(pod.metadata.name == name for pod in pods) or None

    # --- requests that several scenarios make

    @contextmanager
    def _runtime(self) -> Iterator[Any]:
        options = [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(self.host.endpoint, options) as channel:
            yield runtime_pb2_grpc.RuntimeServiceStub(channel)

    def _import(self, name: str) -> None:
        with self._request({("image", name): name}):
            output = self.api.import_image_from_data(archive({"file": name}), repository=name)
            assert "sha256:" in output and "error" not in output, output

    def _remove_image(self, name: str) -> None:
        with self._request({("image", name): None}):
            self.api.remove_image(name)

    def _build(self, name: str, tag: str | None) -> str:
        # If the client packs the context, it leaves a temporary file open when a crash interrupts the request.
        context = io.BytesIO(archive({"Dockerfile": f"FROM {BASE}\nRUN printf {name} >/file\n"}))
        output = _completed(self.api.build(fileobj=context, custom_context=True, tag=tag, decode=True))
        assert "Successfully built" in output, output
        return output

    def _push(self, name: str) -> None:
        with self._request({("pushed", name): True}):
            assert "digest: " in _completed(self.api.push(name, stream=True, decode=True))

    def _create(self, name: str, volumes: tuple[str, ...] = (), **host: Any) -> None:
        config = self.api.create_host_config(**host)
        with self._request({("container", name): True} | {("file", name, f"{path}/file"): "seed" for path in volumes}):
            self.api.create_container(BASE, "sleep 600", name=name, volumes=[*volumes], ports=[80], host_config=config)

    def _run(self, name: str, **host: Any) -> None:
        self._create(name, restart_policy={"Name": "unless-stopped"}, **host)
        with self._request({("running", name): True}):
            self.api.start(name)

    def _write(self, name: str) -> None:
        script = f"printf {name} | dd of=/file conv=fsync 2>/dev/null && echo synced"
        self.allowed[("file", name, "/file")] = {None, ""}
        with self._request({("file", name, "/file"): name}):
            assert self.api.exec_start(self.api.exec_create(name, ["sh", "-c", script])) == b"synced\n"

    def _copy(self, name: str) -> None:
        self.allowed[("file", name, "/new/file")] = {None, ""}
        with self._request({("file", name, "/new/file"): name}):
            self.api.put_archive(name, "/", archive({"new/file": name}))

    def _create_volume(self, name: str) -> None:
        with self._request({("volume", name): name}):
            self.api.create_volume(name, labels={"name": name})

    def _create_network(self, name: str) -> None:
        with self._request({("network", name): True}):
            self.api.create_network(name)

    def _step(self, changes: dict[Fact, Any], request: Callable[[], Any]) -> Step:
        def step() -> None:
            with self._request(changes):
                request()

        return step

    # --- scenarios

    def restart(self, name: str) -> Step:
        self._run(name, port_bindings={80: None}, tmpfs={"/tmp": ""})
        self._write(name)

        def step() -> None:
            self.allowed["running", name].add(None)
            with self._request({("running", name): True}):
                self.api.restart(name, 0)

        return step

    def stop(self, name: str) -> Step:
        self._run(name)
        return self._step({("running", name): None}, lambda: self.api.stop(name, 0))

    def remove(self, name: str) -> Step:
        self._create_network(name)
        self._run(name, volumes=("/seed",), network_mode=name, tmpfs={"/tmp": ""})
        gone = {fact: None for fact in self.allowed if fact[1] == name and fact[0] != "network"}
        return self._step(gone, lambda: self.api.remove_container(name, force=True, v=True))

    def build(self, name: str) -> Step:
        return self._step({("image", name): name, ("cached", name): True}, lambda: self._build(name, name))

    def pull(self, name: str) -> Step:
        self._import(name := f"{REGISTRY}/{name}")
        self._push(name)
        self._remove_image(name)

        def pull() -> None:
            assert "Status: " in _completed(self.api.pull(name, stream=True, decode=True))

        return self._step({("image", name): name}, pull)

    def push(self, name: str) -> Step:
        self._import(name := f"{REGISTRY}/{name}")
        return lambda: self._push(name)

    def load(self, name: str) -> Step:
        self._import(name)
        saved = b"".join(self.api.get_image(name))
        self._remove_image(name)

        def load() -> None:
            assert "Loaded image" in _completed(self.api.load_image(saved))

        return self._step({("image", name): name}, load)

    def commit(self, name: str) -> Step:
        self._run(name)
        self._write(name)
        return self._step({("image", name): name}, lambda: self.api.commit(name, name))

    def tag(self, name: str) -> Step:
        self._import(name)
        return self._step({("image", f"{name}:new"): name}, lambda: self.api.tag(name, name, "new"))

    def remove_image(self, name: str) -> Step:
        self._import(name)
        return lambda: self._remove_image(name)

    def write(self, name: str) -> Step:
        self._run(name)
        return lambda: self._write(name)

    def start(self, name: str) -> Step:
        self._create(name, restart_policy={"Name": "on-failure"}, port_bindings={80: None})
        return self._step({("running", name): True}, lambda: self.api.start(name))

    def create(self, name: str) -> Step:
        return lambda: self._create(name, volumes=("/seed",))

    def copy_to_running(self, name: str) -> Step:
        self._run(name)
        return lambda: self._copy(name)

    def copy_to_stopped(self, name: str) -> Step:
        self._create(name)
        return lambda: self._copy(name)

    def rename(self, name: str) -> Step:
        self._create(name)
        changes = {("container", name): None, ("container", f"{name}-new"): True}
        return self._step(changes, lambda: self.api.rename(name, f"{name}-new"))

    def pod(self, name: str) -> Step:
        def run_pod() -> None:
            pod = cri.PodSandboxConfig(metadata={"name": name, "namespace": "default", "uid": name})
            config = cri.ContainerConfig(metadata={"name": name}, image={"image": BASE}, command=["sleep", "600"])
            if USES_PTRACE:  # the default is to share the pod's processes, which needs namespaces
                for settings in pod, config:
                    settings.linux.security_context.namespace_options.pid = cri.CONTAINER
            with self._runtime() as runtime:
                sandbox = runtime.RunPodSandbox(cri.RunPodSandboxRequest(config=pod)).pod_sandbox_id
                request = cri.CreateContainerRequest(pod_sandbox_id=sandbox, config=config, sandbox_config=pod)
                container = runtime.CreateContainer(request).container_id
                runtime.StartContainer(cri.StartContainerRequest(container_id=container))

        return self._step({("pod", name): True}, run_pod)

    def network(self, name: str) -> Step:
        return lambda: self._create_network(name)

    def remove_network(self, name: str) -> Step:
        self._create_network(name)
        return self._step({("network", name): None}, lambda: self.api.remove_network(name))

    def volume(self, name: str) -> Step:
        return lambda: self._create_volume(name)

    def remove_volume(self, name: str) -> Step:
        self._create_volume(name)
        return self._step({("volume", name): None}, lambda: self.api.remove_volume(name))

    def prepare(self, scenario: str) -> Step:
        """Prepare one of ``SCENARIOS`` under a new name, and return its last step."""
        return getattr(self, scenario)(f"object{next(_numbers)}")


SCENARIOS = (
    *("stop", "remove", "restart"),  # first, because the kernel syncs the whole disk when a container exits
    *("build", "pull", "push", "load", "commit", "tag", "remove_image", "write", "start", "create"),
    *("copy_to_running", "copy_to_stopped", "rename", "pod", "network", "remove_network", "volume", "remove_volume"),
)


def _completed(messages: Iterator[dict[str, Any]]) -> str:
    """A stream of progress messages as text. None of them may be an error."""
    text = str(list(messages))
    assert "errorDetail" not in text, text
    return text
