"""A user with a single ID and no Docker runs unchanged suites with ``--knarr-docker`` and ``--docker-only``."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(400), pytest.mark.needs("busybox", "docker-registry")]

PYTEST = ("pytest", "-q", "-p", "no:cacheprovider", "-p", "no:asyncio", "--basetemp=../pytest")
SUITE = {
    "pytest.ini": "[pytest]\nknarr_docker = true\nknarr_containers = false\n",
    "conftest.py": """
import docker, pytest
CLIENT = docker.from_env()

@pytest.fixture(scope="session", autouse=True)
def client(worker_id):
    with open("../engines", "a") as file:
        print(worker_id, CLIENT.api.get_adapter(CLIENT.api.base_url).socket_path, file=file)
    return CLIENT
""",
    "tests/docker-compose.yml": """
services:
  web: {image: "box:1", command: [httpd, -f, -h, /etc], ports: ["80"], stop_signal: SIGKILL}
""",
    "test_suite.py": """
import os, socket, subprocess
from urllib.request import urlopen
from python_on_whales import docker
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HttpWaitStrategy, LogMessageWaitStrategy

def test_docker_py(client):
    assert [c.name for c in client.containers.list(all=True, filters={"name": "mine"})] == []
    assert client.containers.run("box:1", ["echo", "hello"], remove=True) == b"hello\\n"
    assert os.listdir(os.environ["KNARR_STATE_DIR"] + "/cri/images/snapshots") == []  # it uses the user's layers
    assert not os.path.exists(os.environ["KNARR_STATE_DIR"] + "/run/apiserver.pid")

def test_testcontainers():
    web = DockerContainer("box:1", command="httpd -f -h /etc", ports=[80])
    with web.waiting_for(HttpWaitStrategy(80, "/passwd")):
        assert b"root" in urlopen(f"http://{web.get_container_host_ip()}:{web.get_exposed_port(80)}/passwd").read()

def test_rules_of_other_languages(client):
    assert os.environ["TESTCONTAINERS_HOST_OVERRIDE"] == "127.0.0.1"  # Java, Go, Node.js and .NET connect there
    pool = client.networks.get("bridge").attrs["IPAM"]["Config"][0]
    rust_host = pool.get("Gateway", "localhost") if os.path.exists("/.dockerenv") else "localhost"
    idle = client.containers.run("box:1", "sleep 600", ports={80: None}, detach=True)
    idle.reload()
    (binding,) = idle.ports["80/tcp"]
    assert binding["HostIp"] == "0.0.0.0"  # Rust and Node.js select a binding by the family of its address
    for host in ("127.0.0.1", rust_host):
        with socket.create_connection((host, int(binding["HostPort"])), 60) as early:
            assert early.recv(1) == b""  # clients retry after an orderly close
    idle.remove(force=True)

def test_pytest_docker(docker_ip, docker_services):
    url = f"http://{docker_ip}:{docker_services.port_for('web', 80)}/passwd"
    docker_services.wait_until_responsive(lambda: not subprocess.call(["busybox", "wget", "-qO-", url]), 100, 0.1)

def test_python_on_whales():
    assert not docker.image.exists("missing:1")
    assert docker.run("box:1", ["echo", "hello"], remove=True) == "hello"
    assert docker.version().server.version
    assert docker.buildx.inspect().driver == "docker"

def test_fixtures(knarr_env, client):
    assert knarr_env.get("nodes")
    assert os.environ["DOCKER_HOST"].endswith(client.api.get_adapter(client.api.base_url).socket_path)

def test_fails():
    with DockerContainer("box:1", command="sh -c 'seq 30; exit 3'").waiting_for(LogMessageWaitStrategy("ready")):
        pass
""",
}
HANGING_TEST = """
import docker, os, pathlib, time
def test_hangs():
    client = docker.from_env()
    client.networks.create("net")
    container = client.containers.run("box:1", ["sleep", "9999"], detach=True, network="net", volumes=["data:/data"])
    container.reload()
    pathlib.Path("started.new").write_text(f"{os.environ['KNARR_STATE_DIR']} {container.attrs['State']['Pid']}")
    os.rename("started.new", os.environ["MARK"])
    time.sleep(9999)
"""


class User(Computer):
    """A user whose PATH has no Docker program, and who has the image box:1 and a running container of their own."""

    def __init__(self) -> None:
        super().__init__(has_ids=False)

    @property
    def as_user(self) -> list[str]:
        return [*super().as_user, f"PATH={Path(sys.executable).parent}:{self.directory}/bin"]

    def write(self, name: str, files: dict[str, str]) -> Path:
        """Create a project in the user's home."""
        for path, text in files.items():
            (self.home / name / path).parent.mkdir(parents=True, exist_ok=True)
            (self.home / name / path).write_text(text)
        os.chown(self.home / name, USER, USER)
        return self.home / name

    def has_own_container(self) -> bool:
        return self.ctl("container", "ps", "--format={{.Names}}") == "mine\n"


@pytest.fixture(scope="module")
def user() -> Iterator[User]:
    with User() as user:
        (user.directory / "bin").mkdir()
        for program in ("sh", "env", "rm", "tar", "busybox", "docker-registry"):
            (user.directory / "bin" / program).symlink_to(shutil.which(program))
        try:
            user.ctl("image", "from-host", "busybox", "--tag=box:1")
            user.ctl("container", "run", "--detach", "--name=mine", "box:1", "sleep", "9999")
            yield user
            until(lambda: f'"docker_images": "{user.home}' not in command_lines(), "the removal of all runs", 150)
        finally:
            user.ctl("down", "--purge")


def command_lines() -> str:
    return subprocess.run(["ps", "-eww", "-o", "args="], capture_output=True, text=True, check=True).stdout


def is_removed(directory: Path) -> bool:
    """Whether neither a file nor a process of a run is left."""
    return not directory.exists() and str(directory) not in command_lines()


def test_an_unchanged_suite_gets_one_engine_and_a_failure_shows_the_log(user: User) -> None:
    project = user.write("suite", SUITE)
    (user.home / ".testcontainers.properties").write_text("tc.host=tcp://127.0.0.1:1\n")
    try:
        other_daemon = ("DOCKER_HOST=tcp://127.0.0.1:1", "DOCKER_CONTEXT=other", "DOCKER_TLS_VERIFY=1")
        output = user.run("env", "-C", str(project), *other_daemon, *PYTEST, "-n", "2", check=False).stdout
    finally:
        (user.home / ".testcontainers.properties").unlink()
    assert "1 failed, 6 passed" in output, output
    assert "(box:1) exited with code 3:\n" + "\n".join(map(str, range(11, 31))) in output
    words = (user.home / "engines").read_text().split()
    (socket,) = set(words[1::2])
    assert len(set(words[::2])) == 2
    until(lambda: is_removed(Path(socket).parent), "the run's removal", 150)
    assert user.has_own_container()


@contextmanager
def hanging_run(user: User, mark: Path, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    argv = [*user.as_user, "env", "--default-signal", "-C", str(mark.parent), f"MARK={mark}", *command]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, start_new_session=True) as child:
        try:
            yield child
        finally:
            if child.poll() is None:
                os.killpg(child.pid, signal.SIGKILL)


def test_an_interrupted_run_removes_its_own_containers_and_no_others(user: User) -> None:
    project = user.write("hanging", {"test_hangs.py": HANGING_TEST})

    def wait_for_start(mark: str) -> tuple[Path, Path]:
        text = until((project / mark).read_text, "the test's start", 200, retry_on=FileNotFoundError)
        state_dir, pid = text.split()
        return Path(state_dir).parent, Path("/proc", pid)

    with (
        hanging_run(user, project / "first", *PYTEST, "--knarr-docker") as first,
        hanging_run(user, project / "second", "ctl", "test-cluster", "--docker-only", "--", *PYTEST) as second,
    ):
        first_directory, first_container = wait_for_start("first")
        second_directory, second_container = wait_for_start("second")
        os.killpg(first.pid, signal.SIGKILL)
        until(lambda: is_removed(first_directory) and not first_container.exists(), "the first run's removal", 150)
        assert (second_container / "cmdline").read_text() == "sleep\x009999\x00"
        os.killpg(second.pid, signal.SIGINT)
        assert second.wait(150) != 0
        assert not second_container.exists()  # only the files are removed in the background
        until(lambda: is_removed(second_directory) and not second_container.exists(), "the second run's removal", 150)
    assert user.has_own_container()


def test_a_pulled_image_serves_later_runs_offline_until_it_is_pruned(user: User) -> None:
    name = "127.0.0.1:5999/redis:7"
    config = "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: '127.0.0.1:5999'}\n"
    project = user.write("registry", {"config.yml": config})
    run = ("ctl", "test-cluster", "--docker-only", "--", "docker", "run", "--rm", "-i", name, "cat")
    argv = [*user.as_user, "docker-registry", "serve", str(project / "config.yml")]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as registry:
        try:
            user.write("image", {"Dockerfile": "FROM box:1\nENTRYPOINT []\nLABEL a=b\n"})
            user.ctl("image", "build", f"--tag={name}", str(user.home / "image"))
            until(lambda: not user.run("ctl", "image", "push", name, check=False).returncode, "the push", 100)
            user.ctl("image", "rm", name)
            before = user.ctl("image", "ls", "--quiet")
            assert user.run(*run, input="online").stdout == "online"
        finally:
            registry.kill()
    assert user.run(*run, input="offline").stdout == "offline"
    assert user.ctl("image", "ls", "--quiet") == before
    user.ctl("image", "prune", "--force")
    assert "does not respond" in user.run(*run, input="", check=False).stderr
