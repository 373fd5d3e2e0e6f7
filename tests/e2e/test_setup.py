"""After ``ctl setup``, unchanged scripts and libraries work in a sandbox whose every command gets a new shell."""

import os
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from support.rootless_host import Computer, RootComputer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.needs("ip", "busybox", "make"), pytest.mark.timeout(300)]

TOOLS = ("sh", "make", "cat", "rm", "tar", "ldd", "busybox", "sleep")
FILES = {
    "Dockerfile": 'FROM busybox:host\nRUN busybox sh -c "echo hello >/page"\n'
    'CMD ["busybox", "httpd", "-f", "-p", "80", "-h", "/"]\n',
    "compose.yaml": "services: {web: {build: ., image: 'web:1', stop_grace_period: 0s}}\n",
    "Makefile": """\
all:
\tdocker compose up -d --pull never
\tdocker-compose exec -T web busybox cat /page
\tkind create cluster
\tkind load docker-image web:1
\tkubectl run web --image=web:1 --image-pull-policy=Never
\tkubectl wait --for=condition=Ready pod/web --timeout=3m
\tkubectl exec web -- busybox cat /page
""",
    "libraries.py": """\
import time, urllib.request, docker
from testcontainers.core.config import testcontainers_config
from testcontainers.core.container import DockerContainer
print(docker.from_env().containers.run("web:1", ["busybox", "cat", "/page"], remove=True).decode(), end="")
testcontainers_config.ryuk_disabled = True  # its image would need a download
with DockerContainer("web:1").with_exposed_ports(80) as web:
    url = f"http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}/page"
    assert url.startswith(("http://localhost:", "http://127.0.0.1:")), url
    for _ in range(600):
        try:
            print(urllib.request.urlopen(url, timeout=30).read().decode(), end="")
            break
        except OSError:
            time.sleep(0.1)
""",
}


class Sandbox:
    """A host without Docker, kubectl and kind, where ``ctl`` is linked into a directory of the PATH, as pipx does."""

    def __init__(self, computer: Computer) -> None:
        self.computer = computer
        self.bin = computer.home / "bin"
        computer.run("mkdir", str(self.bin))
        for path in (Path(sys.executable).with_name("ctl"), *map(shutil.which, TOOLS)):
            (self.bin / Path(path).name).symlink_to(path)
        for name, text in FILES.items():
            (computer.home / name).write_text(text)

    def shell(self, script: str) -> str:
        return self.computer.run("env", f"PATH={self.bin}", "sh", "-ec", f"cd; {script}").stdout

    def kill_background_processes(self) -> None:
        """Kill what the commands have left running in this host's own network namespace."""
        own = Path(f"/proc/{self.computer.pid}/ns/net").readlink()

        def kill_all() -> bool:
            found = False
            for entry in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if int(entry.name) != self.computer.pid and (entry / "ns/net").readlink() == own:
                        os.kill(int(entry.name), signal.SIGKILL)
                        found = True
            return not found

        until(kill_all)


@pytest.fixture(params=[Computer, pytest.param(RootComputer, marks=pytest.mark.long)])
def sandbox(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    with request.param(has_ids=False, isolation="ptrace") as computer:
        sandbox = Sandbox(computer)
        try:
            yield sandbox
        finally:
            computer.run("ctl", "kind", "delete", "cluster", check=False)
            computer.run("ctl", "down", "--purge")


def test_a_makefile_and_libraries_work_and_outlive_their_processes(sandbox: Sandbox) -> None:
    assert "docker, docker-compose, kubectl, kind, minikube" in sandbox.shell("ctl setup")
    sandbox.shell("ctl image from-host busybox --tag busybox:host")
    assert sandbox.shell("make").splitlines().count("hello") == 2
    sandbox.kill_background_processes()
    assert sandbox.shell("docker run --rm web:1 busybox cat /page") == "hello\n"
    assert sandbox.shell(f"{sys.executable} libraries.py") == "hello\nhello\n"
    assert sandbox.shell("kubectl get pods -o name") == "pod/web\n"
    sandbox.shell("kind delete cluster; ctl setup --undo")
    assert {path.name for path in sandbox.bin.iterdir()} == {"ctl", *TOOLS}
    assert not [*sandbox.computer.home.glob(".docker/**/docker.sock"), *sandbox.computer.home.glob(".docker/contexts")]
