"""knarr inside its own containers, using the image from the project's Dockerfile.

knarr is mounted into the image instead of installed with pip. The long tests build the full image on Debian 13.
"""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import isolation
from support.rootless_host import PROJECT, Computer
from support.waiting import until
from versions.interpreters import debian_root

PYTHON = f"{sys.prefix}/bin/python3"
"""The mounted environment needs its own interpreter, which need not be the first on the PATH."""
PROGRAMS = [PYTHON, "curl", "newuidmap", "newgidmap", "setcap", "chmod", "chown", "mkdir", "sleep"]
UNCONFINED = [f"--security-opt={option}=unconfined" for option in ("seccomp", "apparmor", "systempaths")]
README = """
ctl image from-host python3 --tag python:host
ctl image build -t kubia:v1 "$(ctl example)"
ctl run kubia --image=kubia:v1 --port=8080
ctl expose rc kubia --type=LoadBalancer --name=kubia-http
"""
CURL = "curl -s --fail --retry 90 --retry-all-errors --retry-delay 1 --max-time 10"

pytestmark = [
    pytest.mark.root,
    pytest.mark.xdist_group("nested"),
    pytest.mark.skipif(os.geteuid() != 0 or not all(map(shutil.which, PROGRAMS)), reason=f"needs root and {PROGRAMS}"),
]


class Host:
    """A host on which root has the image ``knarr``."""

    def __init__(self, computer: Computer) -> None:
        self.computer = computer
        self._mounts: list[str] = []

    def run(self, *words: str, **more: object) -> subprocess.CompletedProcess[str]:
        nsenter = ["nsenter", "-t", str(self.computer.pid), "-n", "-m"]
        ctl = [sys.executable, "-P", "-m", "knarr.ctl", "--state-dir", str(self.computer.directory / "x")]
        return subprocess.run([*nsenter, *ctl, *words], capture_output=True, text=True, check=False, **more)

    def ctl(self, *words: str, **more: object) -> str:
        result = self.run(*words, **more)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout + result.stderr

    def build_with_mounts(self) -> None:
        libraries = ["libstdc++.so.6", "libgcc_s.so.1", "librt.so.1", "libpthread.so.0", "libdl.so.2"]  # for wheels
        paths = [f"--include={next(Path('/usr/lib').glob(f'*/{name}'))}" for name in libraries]
        self.ctl("image", "from-host", *PROGRAMS, *paths, "--tag", "base")
        steps = [line for line in (PROJECT / "Dockerfile").read_text().splitlines() if "pip install" not in line]
        steps.append("RUN chmod o+x /root")  # Python or the project may be mounted there
        self.ctl("image", "build", "-t", "knarr", "--build-arg=BASE=base", "-", input="\n".join(steps))
        self._mounts = [f"--volume={path}:{path}:ro" for path in {str(PROJECT), sys.prefix, sys.base_prefix} - {"/usr"}]
        self._mounts.append(f"--env=PATH={sys.prefix}/bin:/usr/local/bin:/usr/bin:/bin")

    def build_image(self) -> None:
        root = debian_root("image", "python3-pip", "uidmap", "libcap2-bin", "curl")
        project = tomllib.loads((PROJECT / "pyproject.toml").read_text())
        download = [sys.executable, "-m", "pip", "download", "-q", "--only-binary=:all:"]
        for needed in (project["project"]["dependencies"], project["build-system"]["requires"]):
            subprocess.run([*download, "-d", root / "wheels", *needed], check=True, env=isolation.with_proxies())
        (root / ".dockerignore").write_text("dev\nvar/cache\n")
        base = "FROM scratch\nCOPY . /\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels PIP_BREAK_SYSTEM_PACKAGES=1\n"
        self.ctl("image", "build", "-t", "base", "-f", "-", str(root), input=base)
        self.ctl("image", "build", "-t", "knarr", "--build-arg=BASE=base", str(PROJECT))

    @contextmanager
    def container(self, *flags: str) -> Iterator[str]:
        """The container ``inner`` with its default command. Its cluster is up in the block."""
        self.ctl("container", "run", "-d", "--name=inner", *self._mounts, *flags, "knarr")
        try:
            yield self.sh("ctl up")  # waits for the default command's 'ctl up', or runs before it
        finally:
            print(self.run("container", "logs", "inner"))
            self.ctl("container", "rm", "-f", "-v", "inner")

    def sh(self, script: str) -> str:
        return self.ctl("container", "exec", "inner", "sh", "-ec", script)

    def problems(self) -> dict[str, str]:
        """The remedy for each error that the doctor finds in the container."""
        findings = json.loads(self.sh("ctl doctor -o json || true"))["findings"]
        return {finding["check"]: finding["remedy"] for finding in findings if finding["level"] == "error"}


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("mounted", marks=pytest.mark.timeout(300)),
        pytest.param("installed", marks=[pytest.mark.long, pytest.mark.timeout(1800)]),
    ],
)
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    with Computer() as computer:
        host = Host(computer)
        try:
            host.build_image() if request.param == "installed" else host.build_with_mounts()
            yield host
        finally:
            host.ctl("down", "--purge")


def test_a_privileged_container_is_a_full_cluster_that_survives_a_restart(host: Host) -> None:
    with host.container("--privileged", "-p", "30080:30080"):
        assert not host.problems()
        host.sh(
            README + """ctl patch service kubia-http -p '{"spec": {"ports": [{"port": 8080, "nodePort": 30080}]}}'"""
        )
        assert "You've hit kubia" in host.computer.run(*CURL.split(), "localhost:30080").stdout
        host.ctl("container", "restart", "-t", "120", "inner")
        assert "down; the state is kept" in host.ctl("container", "logs", "inner")
        assert "You've hit kubia" in host.computer.run(*CURL.split(), "localhost:30080").stdout


@pytest.mark.long
def test_a_user_follows_the_readme_in_a_container_without_privileges(host: Host) -> None:
    with host.container("--user=knarr", *UNCONFINED):
        assert not host.problems()
        assert "You've hit kubia" in host.sh(f"{README}{CURL} localhost:8080")
        who = "ctl container run --rm --user=999 python:host python3 -c 'import os; print(os.getuid())'"
        assert host.sh(who).startswith("999\n")


def test_a_plain_container_runs_containers_and_pods_with_ptrace(host: Host) -> None:
    with host.container() as printed:
        until(lambda: "isolates containers with ptrace" in printed + host.ctl("container", "logs", "inner"))
        assert not host.problems()
        assert "You've hit kubia" in host.sh(f"{README}{CURL} localhost:8080")
        host.sh("ctl container run --rm python:host python3 -c 0")
        host.sh("""printf 'FROM python:host\\nRUN ["python3", "-c", "0"]' | ctl image build -""")
        host.sh("ctl up --hollow 1; ctl wait --for=create node/hollow-1; ctl status")
        assert "could not" not in host.sh("ctl down")
