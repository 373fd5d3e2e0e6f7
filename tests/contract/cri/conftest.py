"""Fixtures: a real daemon on a socket, a raw CRI client, and a leak check.

Tests run on cri_runtime and again on Debian's containerd, which shows that they test CRI behavior. ``knarr_only.py``
lists the exceptions. The tests in ``simulated_fixture.SHARED`` also run on the runtime of the simulation.
"""

import contextlib
import fcntl
import functools
import importlib.util
import json
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.abilities import require_root
from support.leftovers import pooled_sandboxes
from support.reservations import NetworkNumber
from support.waiting import TIMEOUT_FACTOR, until

from knarr.cri_runtime.network.node import remove_bridge
from knarr.cri_runtime.pod.sandbox_pool import POOL_SIZE_MAX
from knarr.cri_runtime.shim.supervisor import SPARE
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.unmounting import mounts_below, unmount
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc
from knarr.protos.knarr import images_pb2, images_pb2_grpc

IMAGE = "contract:1"
PROGRAMS = (
    *(
        "sh",
        "sleep",
        "cat",
        "id",
        "ls",
        "echo",
        "true",
        "false",
        "env",
        "mount",
        "umount",
        "hostname",
        "head",
        "dd",
    ),
    *("stat", "touch", "readlink", "grep", "seq", "unshare", "mkdir"),
    *(() if os.environ.get("KNARR_TEST_NO_PYTHON_IMAGE") else ("python3",)),  # an emulated CPU packs it for minutes
)
LIST_PROCESSES = r"""
import os
for pid in sorted({int(name) for name in os.listdir("/proc") if name.isdigit()} - {os.getpid()}):
    try:
        print(open(f"/proc/{pid}/cmdline", errors="replace").read().replace("\0", " ").strip() or "<defunct>")
    except OSError:
        pass
"""
DISTINCT_CODES = {grpc.StatusCode.NOT_FOUND, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNIMPLEMENTED}
"""The codes that CRI clients distinguish. For other failures, only cri_runtime must return a specific code."""


@functools.cache
def _import_sibling(name: str) -> Any:
    """Import a module from this directory, which is not a package."""
    spec = importlib.util.spec_from_file_location(name, Path(__file__).with_name(f"{name}.py"))
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


containerd_fixture, knarr_only = map(_import_sibling, ("containerd_fixture", "knarr_only"))
simulated_fixture = _import_sibling("simulated_fixture")


def cgroup2() -> Path:
    """Return the mount point of the unified cgroup hierarchy."""
    rows = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    return next(Path(row[1]) for row in rows if row[2] == "cgroup2")


class Runtime:
    """A daemon of knarr's runtime with private directories. All its processes run in a dedicated cgroup."""

    name = "knarr"
    pause = "pause"
    """How the first process of a pod that shares its processes is called."""
    network = "10.250."
    flags: tuple[str, ...] = ()
    """Further ones of the daemon."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.tag = "kc" + secrets.token_hex(3)
        self.number = NetworkNumber()
        self.pod_cidr = f"{self.network}{self.number.value}.0/24"
        self.cgroup = cgroup2() / f"{self.tag}-daemon"
        self.cgroup.mkdir()
        self.process: subprocess.Popen[bytes] | None = None
        self.listen = f"unix://{base}/run/cri.sock"
        self.log = base / "daemon.log"

    def start(self) -> None:
        """Start the daemon and wait until it serves."""
        command = [
            *(sys.executable, "-m", "knarr.cri_runtime", "--listen", self.listen, "--bridge", self.tag),
            *("--root", str(self.base / "root"), "--state", str(self.base / "state")),
            *("--pod-cidr", self.pod_cidr, "--cdi-spec-dirs", str(self.base / "cdi"), *self.flags),
        ]
        # Avoid preexec_fn: gRPC has threads in this process, so a fork may hang before exec.
        join = ("sh", "-c", 'echo 0 > "$0" && exec "$@"', str(self.cgroup / "cgroup.procs"))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*join, *command], stderr=log)
        self.connect()
        try:
            grpc.channel_ready_future(self.channel).result(timeout=60 * TIMEOUT_FACTOR)
        except grpc.FutureTimeoutError:
            pytest.fail(f"the daemon does not serve: {self.log.read_text()[-2000:]}")

    def connect(self) -> None:
        """Open a new channel; the old one would back off."""
        options = [
            ("grpc.default_authority", "localhost"),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.initial_reconnect_backoff_ms", 100),  # by default a start is noticed after 1, 2.6 or 5.2 s
            ("grpc.max_reconnect_backoff_ms", 100),
            ("grpc.max_receive_message_length", 16 << 20),
        ]
        self.channel = grpc.insecure_channel(self.listen, options=options)
        self.cri = runtime_pb2_grpc.RuntimeServiceStub(self.channel)
        self.images = images_pb2_grpc.ImagesStub(self.channel)

    def kill(self) -> None:
        """Send SIGKILL to the daemon only."""
        assert self.process
        self.process.kill()
        self.process.wait()
        self.channel.close()

    def stop(self) -> int:
        """Send SIGTERM and return the daemon's exit code."""
        assert self.process
        self.process.terminate()
        code = self.process.wait(timeout=60 * TIMEOUT_FACTOR)
        self.channel.close()
        return code

    def pids(self) -> list[int]:
        """Daemon, zygote, supervisors and their children outside of container cgroups."""
        return [int(pid) for pid in (self.cgroup / "cgroup.procs").read_text().split()]

    def make_image(self) -> None:
        """Load the test image, which is built from the host's programs."""
        for _ in self.images.FromHost(images_pb2.FromHostRequest(programs=PROGRAMS, tag=IMAGE)):
            pass

    # --- helpers

    def command_lines(self, container: str) -> str:
        """The command line of each process that a container sees, except for the one that lists them."""
        return self.sh(container, f"exec python3 -Sc {shlex.quote(LIST_PROCESSES)}")

    def sandbox_config(self, **fields: Any) -> cri.PodSandboxConfig:
        """A config with fresh metadata, logging below ``base``."""
        uid = str(uuid.uuid4())
        metadata = cri.PodSandboxMetadata(name=f"pod-{uid[:8]}", namespace="contract", uid=uid)
        config = cri.PodSandboxConfig(metadata=metadata, log_directory=str(self.base / "logs" / uid), **fields)
        config.linux.cgroup_parent = config.linux.cgroup_parent or f"/{self.tag}"
        return config

    def run_sandbox(self, config: cri.PodSandboxConfig | None = None) -> tuple[str, cri.PodSandboxConfig]:
        """RunPodSandbox."""
        config = config or self.sandbox_config()
        response = self.cri.RunPodSandbox(cri.RunPodSandboxRequest(config=config))
        return response.pod_sandbox_id, config

    def container_config(self, *command: str, name: str = "c", **fields: Any) -> cri.ContainerConfig:
        """A config that logs to ``<name>.log``."""
        return cri.ContainerConfig(
            metadata=cri.ContainerMetadata(name=name),
            image=cri.ImageSpec(image=IMAGE),
            command=command,
            log_path=f"{name}.log",
            **fields,
        )

    def assert_fails(self, code: grpc.StatusCode, call: Callable[[], Any]) -> str:
        """Assert that ``call`` fails, on cri_runtime with exactly this code. Return the error message."""
        with pytest.raises(grpc.RpcError) as caught:
            call()
        actual = caught.value.code()
        assert actual is code or (self.name != "knarr" and code not in DISTINCT_CODES), caught.value
        details: str = caught.value.details()
        assert details
        return details

    def create(self, sandbox: tuple[str, cri.PodSandboxConfig], config: cri.ContainerConfig) -> str:
        """CreateContainer."""
        request = cri.CreateContainerRequest(pod_sandbox_id=sandbox[0], config=config, sandbox_config=sandbox[1])
        container_id: str = self.cri.CreateContainer(request).container_id
        return container_id

    def start_container(self, container_id: str) -> None:
        """StartContainer."""
        self.cri.StartContainer(cri.StartContainerRequest(container_id=container_id))

    def run(
        self,
        sandbox: tuple[str, cri.PodSandboxConfig],
        *command: str,
        change: Callable[[cri.ContainerConfig], None] | None = None,
        **fields: Any,
    ) -> str:
        """Create and start; ``change`` edits the config."""
        config = self.container_config(*(command or ("sleep", "1000")), **fields)
        if change:
            change(config)
        container_id = self.create(sandbox, config)
        self.start_container(container_id)
        return container_id

    def status(self, container_id: str) -> cri.ContainerStatus:
        """ContainerStatus.status."""
        return self.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container_id)).status

    def exec(self, container_id: str, *command: str, timeout: int = 60 * TIMEOUT_FACTOR) -> cri.ExecSyncResponse:
        """ExecSync."""
        request = cri.ExecSyncRequest(container_id=container_id, cmd=command, timeout=timeout)
        return self.cri.ExecSync(request)

    def sh(self, container_id: str, script: str) -> str:
        """The output of a shell script in the container; it must succeed."""
        result = self.exec(container_id, "sh", "-c", script)
        assert result.exit_code == 0, result
        output: str = result.stdout.decode().strip()
        return output

    def exited(self, container_id: str) -> cri.ContainerStatus:
        """Wait until the container is EXITED and return its status."""
        until(lambda: self.status(container_id).state == cri.CONTAINER_EXITED, "container exit")
        return self.status(container_id)

    def log_of(self, container_id: str) -> str:
        """The container's log."""
        return Path(self.status(container_id).log_path).read_text()

    def logged(self, container_id: str, text: str) -> None:
        """Wait until the container's log contains ``text``. Fail if the container exits first."""
        until(lambda: text in self.log_of(container_id) or self.status(container_id).finished_at, text)
        assert text in self.log_of(container_id)

    def remove(self, sandbox_id: str) -> None:
        """Stop and remove a sandbox."""
        self.cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=sandbox_id))
        self.cri.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id))

    def remove_all(self) -> None:
        """Remove every sandbox."""
        for item in self.cri.ListPodSandbox(cri.ListPodSandboxRequest()).items:
            self.remove(item.id)

    def supervisor_of(self, sandbox_id: str) -> int:
        """Return the pod's supervisor process."""
        request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id, verbose=True)
        pid: int = json.loads(self.cri.PodSandboxStatus(request).info["info"])["pid"]
        return pid

    # --- leaks

    def traces(self) -> dict[str, list[str]]:
        """Return the kernel and disk resources that running pods hold. Pooled sandboxes do not count."""
        until(lambda: not self._has_unnamed(), "a pod's process 1 of its own name")
        ahead = pooled_sandboxes(self.base / "state")
        mounts = Path("/proc/self/mounts").read_text().splitlines()
        tops = {cgroup2(), *Path("/sys/fs/cgroup").iterdir()}
        cgroups = [str(top / self.tag) for top in tops if (top / self.tag).is_dir()]
        ports = Path(f"/sys/class/net/{self.tag}/brif")
        return {
            "processes": sorted(_describe(pid) for pid in self.pids() if not self._is_daemon(pid)),
            "mounts": [
                line
                for line in mounts
                if str(self.base) in line
                and f" {self.base}/root " not in line
                and not any(waiting in line for waiting in ahead)
            ],
            "cgroups": cgroups,
            "veths": sorted({port.name for port in ports.iterdir()} - {f"veth{waiting[:11]}" for waiting in ahead})
            if ports.exists()
            else [],
            "state": [name for name in _names(self.base / "state" / "pods") if name not in ahead],
            "containers": _names(self.base / "root" / "containers"),
            "records": _names(self.base / "root" / "records"),
        }

    def assert_nothing_new(self, before: dict[str, list[str]]) -> None:
        """Assert that no resources were added. A pooled sandbox looks like a leak while it is being created."""
        until(lambda: all(set(now) <= set(before[kind]) for kind, now in self.traces().items()), "nothing new")

    def _is_daemon(self, pid: int) -> bool:
        """Return the daemon, its zygote, and the idle supervisors with the PID 1 of their pooled sandboxes. The
        supervisors may have outlived the zygote.
        """
        assert self.process
        while pid not in (0, self.process.pid):
            name, parent = self.name_and_parent(pid)
            if name == SPARE:
                return len(self.spares()) <= POOL_SIZE_MAX
            if pid == 1 or name.startswith("pod:"):
                return False
            pid = parent
        return True

    def spares(self) -> list[int]:
        """Return the idle supervisors. A child process has its parent's name until it sets its own."""
        named = {pid: parent for pid in self.pids() for name, parent in [self.name_and_parent(pid)] if name == SPARE}
        return [pid for pid, parent in named.items() if parent not in named]

    def _has_unnamed(self) -> bool:
        """Whether a pod's PID 1 has yet to execute its program. Until then it has the name of an idle supervisor."""
        known = {pid: self.name_and_parent(pid) for pid in self.pids()}
        return any(name == SPARE and known.get(up, ("", 0))[0].startswith("pod:") for name, up in known.values())

    @staticmethod
    def name_and_parent(pid: int) -> tuple[str, int]:
        """Return a process's name and parent, as in ps, or ``("", 0)`` if it has exited."""
        try:
            name, _, rest = Path(f"/proc/{pid}/stat").read_text().partition("(")[2].rpartition(")")
        except OSError:
            return "", 0
        return name, int(rest.split()[1])

    def assert_clean(self) -> None:
        """Assert that no pod has leaked resources. Devices and processes may take a moment to disappear."""
        empty: dict[str, list[str]] = {name: [] for name in self.traces()}
        deadline = time.monotonic() + 30 * TIMEOUT_FACTOR
        while (leaked := self.traces()) != empty and time.monotonic() < deadline:
            time.sleep(0.02)
        assert leaked == empty

    def close(self) -> None:
        """Terminate all remaining processes, regardless of what the test did."""
        if self.process and self.process.poll() is None:
            with contextlib.suppress(grpc.RpcError):
                self.remove_all()
            self.stop()
        for pid in self.pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        until(lambda: not self.pids(), "end of leftover processes")
        self.cgroup.rmdir()
        for top in {cgroup2(), *Path("/sys/fs/cgroup").iterdir()}:
            _remove_cgroups(top / self.tag)
        for point in mounts_below(self.base / "state", self.base / "root"):  # Ctrl-C also stops the daemon
            unmount(point)
        with Netlink() as routes, Netlink(NETLINK_NETFILTER) as tables:
            remove_bridge(self.tag, routes, tables)
        self.number.close()
        shutil.rmtree(self.base, ignore_errors=True)


def _describe(pid: int) -> str:
    """Describe a process by attributes that never change: PID, name, parent, and PIDs in its namespaces."""
    try:
        status = dict(
            line.split(":\t") for line in Path(f"/proc/{pid}/status").read_text().splitlines() if ":\t" in line
        )
        return f"{pid} {status['Name']} parent {status['PPid'].strip()} pids {status['NSpid']}"
    except OSError, KeyError:
        return f"{pid} is ending"


def _remove_cgroups(top: Path) -> None:
    """Remove the cgroups left by a daemon that could not clean up."""
    for directory in (*top.glob("*/"), top):
        if (directory / "cgroup.kill").exists():
            (directory / "cgroup.kill").write_text("1")
        if directory.exists():
            until(lambda d=directory: not (d / "cgroup.procs").read_text(), "end of leftover containers")
            directory.rmdir()


def _names(directory: Path) -> list[str]:
    """List the names in a directory; for records, the names one level deeper."""
    kinds = [directory / kind for kind in ("sandboxes", "containers") if (directory / kind).exists()]
    return sorted(path.name for directory in kinds or [directory] if directory.exists() for path in directory.iterdir())


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test that uses ``runtime`` on both runtimes, except those in KNARR_ONLY."""
    if "runtime_name" not in metafunc.fixturenames:
        return
    # Each worker would start its own runtime, which takes longer than its share of the quick tests.
    group = [pytest.mark.xdist_group("cri-quick")] if metafunc.definition.get_closest_marker("quick") else []
    names: list[Any] = [pytest.param("knarr", marks=group)]
    if not _is_knarr_only(metafunc.module.__name__, metafunc.function.__name__):
        names.append(pytest.param("containerd", marks=[pytest.mark.long, pytest.mark.xdist_group("cri-containerd")]))
    if metafunc.function.__name__ in simulated_fixture.SHARED:
        names.append("simulated")
    metafunc.parametrize("runtime_name", names, scope="session")


def _is_knarr_only(module: str, test: str) -> bool:
    named = {name for names in knarr_only.KNARR_ONLY.values() for name in names}
    return test in named or module.rpartition(".")[2] in named


@pytest.fixture(scope="session")
def runtime_name() -> str:
    """The runtime under test; see pytest_generate_tests."""
    raise NotImplementedError


def _new_runtime(kind: type[Runtime] = Runtime) -> Runtime:
    require_root()
    return kind(Path(tempfile.mkdtemp(prefix="kc-", dir="/tmp")))


def _copy_images(source: Path, target: Path) -> None:
    """Copy an image store. The files of its layers never change, so they are hard links where that is possible."""

    def copy(old: str, new: str) -> None:
        if len(Path(old).relative_to(source).parts) > 2:  # a blob, or a file in a snapshot
            with contextlib.suppress(OSError):  # another file system
                os.link(old, new)
                return
        shutil.copy2(old, new)

    shutil.copytree(source, target, symlinks=True, copy_function=copy)


@pytest.fixture(scope="session")
def image_store(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Path:
    """An image store with the test image, which the first worker builds for all. Only to be copied."""
    own = tmp_path_factory.getbasetemp()
    store = (own.parent if hasattr(request.config, "workerinput") else own) / "cri-images"
    with store.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not store.exists():
            with contextlib.closing(_new_runtime()) as runtime:
                runtime.start()
                runtime.make_image()
                runtime.stop()
                _copy_images(runtime.base / "root" / "images", partial := own / "partial-cri-images")
                partial.rename(store)
    return store


@pytest.fixture(scope="session")
def knarr(request: pytest.FixtureRequest) -> Iterator[Runtime]:
    """The session-wide cri_runtime daemon."""
    with contextlib.closing(_new_runtime()) as runtime:
        if "python3" in PROGRAMS:
            (runtime.base / "root").mkdir(mode=0o700)
            _copy_images(request.getfixturevalue("image_store"), runtime.base / "root" / "images")
            runtime.start()
        else:  # to pack the other programs is faster than to start another daemon
            runtime.start()
            runtime.make_image()
        yield runtime


@pytest.fixture(scope="session")
def containerd() -> Iterator[Runtime]:
    """Debian's containerd, for the whole session."""
    if missing := containerd_fixture.missing():
        pytest.skip(f"containerd cannot run here: {missing} missing")
    kind = containerd_fixture.runtime_class(Runtime, PROGRAMS, f"docker.io/library/{IMAGE}")
    with contextlib.closing(_new_runtime(kind)) as runtime:
        runtime.start()
        runtime.make_image()
        yield runtime


@pytest.fixture
def simulated() -> Iterator[Runtime]:
    """The runtime of tests/sim, on an ordinary event loop."""
    with contextlib.closing(_new_runtime(simulated_fixture.runtime_class(Runtime, IMAGE))) as runtime:
        runtime.start()
        yield runtime


@pytest.fixture
def runtime(runtime_name: str, request: pytest.FixtureRequest) -> Iterator[Runtime]:
    """The shared daemon. Each test must leave it without pods or leaked resources."""
    daemon: Runtime = request.getfixturevalue(runtime_name)
    yield daemon
    daemon.remove_all()
    daemon.assert_clean()


@pytest.fixture(scope="session")
def with_nri(image_store: Path) -> Iterator[Runtime]:
    """A cri_runtime daemon that accepts NRI plugins at ``base``/nri.sock."""
    runtime = Runtime(Path(tempfile.mkdtemp(prefix="kc-", dir="/tmp")))
    runtime.flags = ("--nri-socket", str(runtime.base / "nri.sock"))
    try:
        _copy_images(image_store, runtime.base / "root" / "images")
        runtime.start()
        yield runtime
    finally:
        runtime.close()


@pytest.fixture
def own_runtime(image_store: Path) -> Iterator[Runtime]:
    """A private cri_runtime daemon that the test may kill."""
    yield from _private_runtime(image_store)


@pytest.fixture
def small(image_store: Path) -> Iterator[Runtime]:
    """A private cri_runtime daemon whose disk has little free space."""
    yield from _private_runtime(image_store, free_bytes=24 << 20)  # the runtime reserves 8 MiB of it


def _private_runtime(images: Path, free_bytes: int = 0) -> Iterator[Runtime]:
    runtime = Runtime(Path(tempfile.mkdtemp(prefix="kc-", dir="/tmp")))
    root = runtime.base / "root"
    root.mkdir(mode=0o700)
    if free_bytes:
        size = free_bytes + sum(path.lstat().st_size for path in images.rglob("*"))
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "small", root], check=True)
    try:
        _copy_images(images, root / "images")
        runtime.start()
        yield runtime
        runtime.remove_all()
        runtime.assert_clean()
    finally:
        runtime.close()
        if free_bytes:
            subprocess.run(["umount", root], check=True)
            shutil.rmtree(runtime.base)


@pytest.fixture
def sandbox(runtime: Runtime) -> tuple[str, cri.PodSandboxConfig]:
    """A running sandbox."""
    return runtime.run_sandbox()


@pytest.fixture(scope="session")
def programs_layer() -> Callable[[tuple[str, ...]], bytes]:
    """A function that builds a layer from host programs and their dependencies."""
    make: Callable[[tuple[str, ...]], bytes] = containerd_fixture.layer_of
    return make


@pytest.fixture(scope="session")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a knarr registry."""
    with _import_sibling("registry_fixture").registry(tmp_path_factory.mktemp("registry")) as address:
        yield address


@pytest.fixture
def push(registry: str) -> Callable[..., str]:
    """``push(name, layer_or_text, config, tag)`` pushes to the registry and returns the manifest's digest."""
    fixture = _import_sibling("registry_fixture")

    def call(name: str, layer: bytes | str, config: dict[str, Any] | None = None, tag: str = "v1") -> str:
        data = layer if isinstance(layer, bytes) else fixture.layer_with(layer)
        digest: str = fixture.push(registry, name, data, config, tag)
        return digest

    return call
