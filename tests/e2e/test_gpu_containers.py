"""Docker containers with the GPUs of a stub driver, in each isolation."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.rootless_host import Computer, RootComputer
from support.stub_driver import LIBRARIES, RENDER_GROUP, VERSION, StubDriver, uuid_of

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox", "cc")]

WORKS = f"cuInit 0 with {VERSION}"
DOCKERFILE = """FROM base
COPY cuda-probe ldconfig /opt/
RUN mkdir -p /etc && echo 'include /etc/ld.so.conf.d/*.conf' >/etc/ld.so.conf && /opt/ldconfig
ENV NVIDIA_VISIBLE_DEVICES=all
"""


class Host:
    """A host with the stub driver, and an image "cuda" that has glibc's ldconfig and the stub's probe."""

    def __init__(self, computer: Computer) -> None:
        self.computer = computer
        self.driver = StubDriver(computer.directory / "driver")
        self.install("ubuntu")
        context = computer.directory / "context"
        context.mkdir()
        self.driver.probe.copy_into(context, preserve_metadata=True)
        ldconfig = next(filter(Path.exists, map(Path, ("/sbin/ldconfig.real", "/sbin/ldconfig"))))
        ldconfig.copy(context / "ldconfig", preserve_metadata=True)
        (context / "Dockerfile").write_text(DOCKERFILE)
        computer.ctl("image", "from-host", "busybox", "bash", "--tag=base")
        computer.ctl("image", "build", "--tag=cuda", str(context))

    def install(self, layout: str, **options: bool) -> None:
        self.driver.install(self.computer.pid, layout, **options)

    def docker(self, *words: str, check: bool = True) -> str:
        result = self.computer.run("ctl", "container", *words, check=check)
        return result.stdout + result.stderr

    def sh(self, flags: str, script: str, check: bool = True) -> str:
        words = ["--rm", "--pull=never", "--network=none", *flags.split(), "cuda", "sh", "-ec", script]
        return self.docker("run", *words, check=check)

    def gpus(self, flags: str) -> list[int]:
        output = self.sh(flags, "nvidia-smi || true")
        return [minor for minor in range(8) if uuid_of(minor) in output]


@pytest.fixture(
    scope="module",
    params=["ptrace", *(pytest.param(name, marks=pytest.mark.long) for name in ("root", "single-id", "root-ptrace"))],
)
def shared(request: pytest.FixtureRequest) -> Iterator[Host]:
    kind = RootComputer if "root" in request.param else Computer
    with kind(has_ids=False, isolation="ptrace" if "ptrace" in request.param else "") as computer:
        try:
            yield Host(computer)
        finally:
            computer.ctl("down", "--purge")


@pytest.fixture
def host(shared: Host) -> Host:
    shared.install("ubuntu")
    return shared


@pytest.mark.parametrize("layout", ["debian", "wsl", "rented", pytest.param("ubuntu", marks=pytest.mark.long)])
def test_the_driver_works_for_any_user_with_a_read_only_root(host: Host, layout: str) -> None:
    host.install(layout)
    if layout == "rented" and type(host.computer) is Computer and not host.computer.isolation:
        host.computer.ctl("down")  # the cluster's mount namespace lacks the new mounts
    flags = "--gpus=1 --user=1234 --read-only --env=LD_LIBRARY_PATH=/nowhere"
    output = host.sh(flags, "nvidia-smi; /opt/cuda-probe; /opt/ldconfig -p")
    assert uuid_of(5 if layout == "rented" else 0) in output and uuid_of(1) not in output
    assert WORKS in output
    assert "libcuda.so.1 (libc6," in output and "libc.so.6 (libc6," in output
    if layout == "rented" and type(host.computer) is Computer and not host.computer.isolation:
        host.install("ubuntu")
        host.computer.ctl("down")


@pytest.mark.parametrize(
    ("flags", "minors"),
    [
        ("--gpus=all", [0, 1]),
        pytest.param("--gpus=device=1", [1], marks=pytest.mark.long),
        pytest.param(f"--gpus=device={uuid_of(1)}", [1], marks=pytest.mark.long),
        pytest.param("--runtime=nvidia", [0, 1], marks=pytest.mark.long),
        ("--runtime=nvidia --env=NVIDIA_VISIBLE_DEVICES=1", [1]),
        ("--runtime=nvidia --gpus=device=0", [0]),
    ],
)
def test_a_container_gets_the_gpus_that_it_asks_for(host: Host, flags: str, minors: list[int]) -> None:
    assert host.gpus(flags) == minors


def test_a_container_that_asks_for_no_gpu_sees_nothing_of_the_driver(host: Host) -> None:
    assert "nvidia" not in host.sh("", f"ls /dev /usr/bin {LIBRARIES}; /opt/ldconfig -p")


def test_what_is_missing_is_named(host: Host) -> None:
    assert f"it has only 0 ({uuid_of(0)}), 1 (" in host.sh("--gpus=3", "true", check=False)
    host.install("ubuntu", has_uvm=False)
    assert "nvidia-modprobe -u" in host.sh("--gpus=all", "true", check=False)


def test_the_driver_stays_out_of_images_and_may_be_updated(host: Host) -> None:
    host.docker("create", "--name=kept", "--network=none", "--gpus=all", "cuda", "/opt/cuda-probe")
    StubDriver(host.computer.directory / "newer", "590.1.2").install(host.computer.pid)
    assert "cuInit 0 with 590.1.2" in host.docker("start", "--attach", "kept")
    host.install("debian")
    assert WORKS in host.docker("start", "--attach", "kept")
    assert host.docker("diff", "kept") == ""
    host.docker("export", "--output", str(archive := host.computer.home / "kept.tar"), "kept")
    with tarfile.open(archive) as tar:
        assert not [name for name in tar.getnames() if "nvidia" in name or "libcuda" in name]
    host.docker("commit", "kept", "committed")
    files = host.docker("run", "--rm", "committed", "sh", "-c", "find /usr /etc; /opt/ldconfig -p")
    assert "nvidia" not in files and "libcuda" not in files


@pytest.mark.long
def test_the_driver_is_still_found_after_the_container_has_run_ldconfig(host: Host) -> None:
    host.install("wsl")
    assert WORKS in host.sh("--gpus=2", "/opt/ldconfig; /opt/cuda-probe")


def test_amds_gpus_come_with_their_group(host: Host) -> None:
    host.install("amd")
    assert host.sh("--gpus=device=1", "echo /dev/kfd /dev/dri/*").split() == ["/dev/kfd", "/dev/dri/renderD129"]
    if isinstance(host.computer, RootComputer):
        host.computer.run("chmod", "660", "/dev/kfd")
        assert str(RENDER_GROUP) in host.sh("--gpus=all --user=1234", "id -G; : </dev/kfd").split()


def test_compose_reserves_gpus(host: Host) -> None:
    devices = [{"driver": "nvidia", "device_ids": ["1"], "capabilities": ["gpu"]}]
    service = {"image": "cuda", "network_mode": "none", "deploy": {"resources": {"reservations": {"devices": devices}}}}
    (path := host.computer.directory / "compose.yaml").write_text(json.dumps({"services": {"app": service}}))
    output = host.computer.ctl("compose", "-f", str(path), "run", "--rm", "-T", "app", "nvidia-smi")
    assert uuid_of(1) in output and uuid_of(0) not in output


def test_an_installed_spec_wins_and_its_hooks_run_or_are_replaced_or_refused(host: Host) -> None:
    library = f"{LIBRARIES}/libcuda.so.{VERSION}"
    commands = (
        ["create-symlinks", "--link", "libcuda.so.1::/opt/gpu/libcuda.so"],
        ["update-ldcache", "--folder", "/opt/gpu"],
    )
    hook = {"hookName": "createContainer", "path": "/missing/nvidia-ctk"}
    edits = {
        "deviceNodes": [{"path": "/dev/nvidia-uvm"}],
        "mounts": [{"hostPath": library, "containerPath": "/opt/gpu/libcuda.so.9.9"}],
        "hooks": [{**hook, "args": ["nvidia-ctk", "hook", *command]} for command in commands],
    }
    devices = [
        {"name": "1", "containerEdits": {"env": ["CHOSEN=second"]}},
        {"name": "hooked", "containerEdits": {"hooks": [{**hook, "path": "/bin/false"}]}},
    ]
    spec = json.dumps({"kind": "nvidia.com/gpu", "devices": devices, "containerEdits": edits})
    host.computer.run("sh", "-ec", "mkdir -p ~/.config/cdi; cat >~/.config/cdi/gpu.json", input=spec)
    try:
        output = host.sh(f"--gpus=device={uuid_of(1)}", "echo $CHOSEN; /opt/cuda-probe; /opt/ldconfig -p")
        assert "second" in output and WORKS in output and "=> /opt/gpu/libcuda.so\n" in output
        refusal = "cannot run on a node that" if host.computer.isolation else "exit code 1"
        assert refusal in host.sh("--gpus=device=hooked", "true", check=False)
    finally:
        (host.computer.home / ".config/cdi/gpu.json").unlink()
