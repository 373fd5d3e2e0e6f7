"""A private instance of Debian's containerd as the reference CRI runtime, with images built from host programs.

``with containerd(directory) as endpoint`` starts it. Everything it creates is under ``directory`` or is removed when it
stops. Running a suite on containerd shows that the suite tests CRI and not knarr.
"""

import gzip
import hashlib
import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

PAUSE_IMAGE = "knarr.test/pause:1"
TEST_IMAGE = "knarr.test/tools:1"
PROGRAMS = ("sh", "sleep", "cat", "echo", "true", "false", "head", "env", "ls", "id", "touch", "stty", "python3")
START_TIMEOUT_S = 30

CONFIG = """
version = 2
root = "{dir}/root"
state = "{dir}/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.btrfs"]
[grpc]
  address = "{dir}/c.sock"
[ttrpc]
  address = "{dir}/t.sock"
[debug]
  level = "warn"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  restrict_oom_score_adj = true
  stats_collect_period = 1
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "{dir}/cni"
"""


def missing() -> str:
    """Return the prerequisites of containerd that the host lacks."""
    absent = [name for name in ("containerd", "ctr", "runc") if shutil.which(name) is None]
    if os.geteuid() != 0:
        absent.append("root")
    if not Path("/usr/lib/cni/bridge").exists():
        absent.append("containernetworking-plugins")
    return ", ".join(absent)


def runtime_class(knarrs: type[Any], programs: tuple[str, ...], image: str) -> type[Any]:
    """The contract suite's ``Runtime`` with the same helpers, backed by containerd.

    ``programs`` and ``image`` are the contents and the full name of the suite's image.
    """

    class ContainerdRuntime(knarrs):
        name = "containerd"
        pause = "/bin/sleep"
        network = "10.251."

        def start(self) -> None:
            self.daemon = containerd(self.base / "containerd", self.pod_cidr, self.tag, programs, image)
            self.listen = self.daemon.__enter__()
            self.connect()

        def make_image(self) -> None:
            """Do nothing: the image was loaded when the daemon started."""

        def traces(self) -> dict[str, list[str]]:
            return {"veths": super().traces()["veths"]}

        def close(self) -> None:
            self.channel.close()
            self.daemon.__exit__(None, None, None)
            self.number.close()
            for cgroup in sorted(cgroups_named(self.tag), reverse=True):
                cgroup.rmdir()
            self.cgroup.rmdir()
            shutil.rmtree(self.base, ignore_errors=True)

    return ContainerdRuntime


@contextmanager
def containerd(
    directory: Path,
    pod_cidr: str,
    bridge: str = f"kc{os.getpid() % 100000}",
    programs: tuple[str, ...] = PROGRAMS,
    tools: str = TEST_IMAGE,
) -> Iterator[str]:
    """A running containerd with PAUSE_IMAGE and ``tools``, which has ``programs``; yields its CRI endpoint."""
    (directory / "cni").mkdir(parents=True)
    (directory / "cni/10-test.conflist").write_text(json.dumps(network(directory, pod_cidr, bridge)))
    (directory / "config.toml").write_text(CONFIG.format(dir=directory, pause=PAUSE_IMAGE))
    cgroups = cgroups_named("k8s.io")
    with (directory / "log").open("wb") as log:
        command = ["containerd", "--config", str(directory / "config.toml")]
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    try:
        wait_for_socket(directory / "c.sock", process)
        import_images(directory, programs, tools)
        yield f"unix://{directory}/c.sock"
    finally:
        stop(directory, process)
        subprocess.run(["ip", "link", "delete", bridge], capture_output=True)
        remove_cgroups(cgroups_named("k8s.io") - cgroups)


def network(directory: Path, pod_cidr: str, bridge: str) -> dict[str, Any]:
    """A CNI configuration with a bridge of its own."""
    ipam = {"type": "host-local", "ranges": [[{"subnet": pod_cidr}]], "routes": [{"dst": "0.0.0.0/0"}]}
    plugin = {"type": "bridge", "bridge": bridge, "isGateway": True, "ipam": {**ipam, "dataDir": f"{directory}/ipam"}}
    ports = {"type": "portmap", "capabilities": {"portMappings": True}}
    return {"cniVersion": "0.4.0", "name": "knarr-test", "plugins": [plugin, ports]}


def wait_for_socket(path: Path, process: subprocess.Popen[bytes]) -> None:
    """Wait until ``path`` accepts connections. Raise RuntimeError with the log if the process exits first."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        try:
            with socket.socket(socket.AF_UNIX) as probe:
                return probe.connect(str(path))
        except OSError:
            if process.poll() is not None:
                break
            time.sleep(0.02)
    raise RuntimeError(f"containerd did not start: {(path.parent / 'log').read_text()[-2000:]}")


def stop(directory: Path, process: subprocess.Popen[bytes]) -> None:
    """Remove every pod, then the daemon, then what is still mounted below ``directory``."""
    remove_pods(f"unix://{directory}/c.sock")
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(10)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    mounts = [line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    for mount in sorted((m for m in mounts if m.startswith(f"{directory}/")), reverse=True):
        subprocess.run(["umount", "--lazy", mount], check=False)


def cgroups_named(name: str) -> set[Path]:
    """Find all entries with this name. Other entries appear and disappear concurrently, which breaks pathlib's glob."""
    return {Path(directory, name) for directory, names, _ in os.walk("/sys/fs/cgroup") if name in names}


def remove_cgroups(cgroups: set[Path]) -> None:
    """Remove containerd's empty parent cgroups of pods. Those in use by another containerd remain."""
    for cgroup in cgroups:
        try:
            cgroup.rmdir()
        except OSError:
            pass


def remove_pods(endpoint: str) -> None:
    """Stop and remove every pod of a runtime."""
    import grpc

    from knarr.protos.cri import runtime_pb2 as pb
    from knarr.protos.cri import runtime_pb2_grpc

    with grpc.insecure_channel(endpoint, options=[("grpc.default_authority", "localhost")]) as channel:
        runtime: Any = runtime_pb2_grpc.RuntimeServiceStub(channel)
        try:
            for pod in runtime.ListPodSandbox(pb.ListPodSandboxRequest(), timeout=10).items:
                runtime.StopPodSandbox(pb.StopPodSandboxRequest(pod_sandbox_id=pod.id), timeout=30)
                runtime.RemovePodSandbox(pb.RemovePodSandboxRequest(pod_sandbox_id=pod.id), timeout=30)
        except grpc.RpcError as err:
            print(f"cannot remove the pods of {endpoint}: {err}")


def import_images(directory: Path, programs: tuple[str, ...] = PROGRAMS, tools: str = TEST_IMAGE) -> None:
    """Load both images into containerd's store; the one with ``programs`` gets the name ``tools``."""
    write_archive(directory / "images.tar", layer_of(programs), tools)
    ctr = ["ctr", "--address", str(directory / "c.sock"), "--namespace", "k8s.io"]
    subprocess.run([*ctr, "images", "import", str(directory / "images.tar")], check=True, capture_output=True)


def layer_of(programs: tuple[str, ...]) -> bytes:
    """Return a tar archive of host programs, the libraries they load, and the user database files."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for directory in ("tmp", "proc", "sys", "dev", "etc", "root"):
            member = tarfile.TarInfo(directory)
            member.type = tarfile.DIRTYPE
            member.mode = 0o1777 if directory == "tmp" else 0o755
            tar.addfile(member)
        for name, text in (("passwd", "root:x:0:0:root:/root:/bin/sh\n"), ("group", "root:x:0:\n")):
            add_file(tar, f"etc/{name}", text.encode(), 0o644)
        for path, source in sorted(closure(programs).items()):
            if path == "bin/python3":
                add_link(tar, path, source)
            else:
                add_file(tar, path, source.read_bytes(), 0o755)
    return out.getvalue()


def add_file(tar: tarfile.TarFile, name: str, data: bytes, mode: int) -> None:
    member = tarfile.TarInfo(name)
    member.size = len(data)
    member.mode = mode
    tar.addfile(member, io.BytesIO(data))


def add_link(tar: tarfile.TarFile, name: str, target: Path) -> None:
    """python3 locates its standard library relative to its real path."""
    member = tarfile.TarInfo(name)
    member.type, member.linkname = tarfile.SYMTYPE, str(target)
    tar.addfile(member)


def closure(programs: tuple[str, ...]) -> dict[str, Path]:
    """Map image paths to host files, for the programs and everything the dynamic linker would load for them."""
    paths = {name: Path(path).resolve() for name in programs if (path := shutil.which(name))}
    files: dict[str, Path] = {}
    if "python3" in paths:
        paths["python3"], files = standard_library()
    for name, program in paths.items():
        files[f"bin/{name}"] = program
        ldd = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
        for library in re.findall(r"(/\S+) \(0x", ldd):
            files[library.lstrip("/")] = Path(library).resolve()
    return files


def standard_library() -> tuple[Path, dict[str, Path]]:
    """The host's python3 at its real path, with the files it needs to start and open sockets, which it locates relative
    to that path.
    """
    # Python prints a warning without the directory lib-dynload. On Debian, only mmap of these modules is in it.
    script = (
        "import encodings.idna, collections.abc, mmap, os, socket, sys; print(os.path.realpath(sys._base_executable)); "
        "print(*(m.__file__ for m in sys.modules.values() if getattr(m, '__file__', None)), sep='\\n')"
    )
    listed = subprocess.run(["python3", "-c", script], stdout=subprocess.PIPE, text=True, check=True)
    executable, *modules = listed.stdout.split()
    # pyenv may start Python through a link to its directory, which the image does not have.
    paths = (path.parent.resolve() / path.name for path in map(Path, (executable, *modules)))
    return Path(executable), {str(path).lstrip("/"): path for path in paths}


def write_archive(path: Path, layer: bytes, tools: str = TEST_IMAGE) -> None:
    """An OCI archive with both images on the one layer."""
    blobs: dict[str, bytes] = {}

    def blob(data: bytes, media_type: str) -> dict[str, Any]:
        digest = hashlib.sha256(data).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = data
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}

    packed = blob(gzip.compress(layer, compresslevel=1, mtime=0), "application/vnd.oci.image.layer.v1.tar+gzip")
    diff_id = f"sha256:{hashlib.sha256(layer).hexdigest()}"
    manifests = []
    for name, command in ((PAUSE_IMAGE, ["/bin/sleep", "infinity"]), (tools, ["/bin/sh"])):
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
            "os": "linux",
            "config": {"Entrypoint": command, "Env": ["PATH=/bin"]},
            "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        }
        described = blob(json.dumps(config).encode(), "application/vnd.oci.image.config.v1+json")
        manifest = {"schemaVersion": 2, "config": described, "layers": [packed]}
        entry = blob(json.dumps(manifest).encode(), "application/vnd.oci.image.manifest.v1+json")
        manifests.append({**entry, "annotations": {"io.containerd.image.name": name}})
    blobs["index.json"] = json.dumps({"schemaVersion": 2, "manifests": manifests}).encode()
    blobs["oci-layout"] = b'{"imageLayoutVersion": "1.0.0"}'
    with tarfile.open(path, "w") as tar:
        for name, data in blobs.items():
            add_file(tar, name, data, 0o644)
