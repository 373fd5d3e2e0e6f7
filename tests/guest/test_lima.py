"""A day on a Mac: knarr's Lima template runs in a guest, while the editor, browser, kubectl and docker run on the host.

The steps build on each other. Lima itself does not run here, so ``lima.py`` imitates it.
"""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from guest.installed import prepare_lima
from guest.lima import GUEST_HOME, UID, Lima, booted, give_to_user
from guest.machine import NAT_GATEWAY
from guest.parts import NoGuest
from guest.wheels import prepare_wheels
from support.waiting import until
from versions.downloads import CONDA_PREFIX, WHEELS

SECONDS = 7200
WAIT_S = 1800
PROJECT = {
    "Dockerfile": 'FROM busybox:host\nCOPY www /www\nCMD ["busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]\n',
    "www/index.html": "first",
    "compose.yaml": """
services:
  web:
    build: .
    ports: ["8080:8080"]
    volumes: [data:/www/data]
    stop_grace_period: 1s
    develop:
      watch: [{path: www, action: sync, target: /www}]
volumes:
  data:
""",
    "test_cluster.py": """
def test_the_fixture(knarr):
    knarr.ctl("create", "configmap", "settings")
    assert "settings" in knarr.ctl("get", "configmaps")
""",
}

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(SECONDS),
    pytest.mark.long,
    pytest.mark.needs("ssh", "curl", "docker"),
    pytest.mark.random_order(disabled=True),
]


@pytest.fixture(scope="module")
def lima() -> Iterator[Lima]:
    if not (WHEELS / "pyproject.toml").exists():
        pytest.skip("needs the downloads of make judges")
    try:
        parts = prepare_lima()
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    with tempfile.TemporaryDirectory(prefix="lima-", dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)
        home = Path(directory, "Users/dev")
        wheels = home / "my wheels"
        wheel = prepare_wheels(wheels, "pytest")
        shutil.copytree(CONDA_PREFIX, python := wheels / "python", symlinks=True)  # the guest cannot download one
        create_project(home / "shop")
        give_to_user(home)
        with booted(parts, home, SECONDS) as lima:
            lima.write("/etc/pip.conf", f"[global]\nno-index = true\nfind-links = {wheels.as_uri()}\ncompile = false\n")
            lima.root.types(f"cp -r '{python}' /opt/python && ln -s /opt/python/bin/python3.15 /usr/local/bin")
            lima.start({"source": str(wheel)})
            yield lima


def create_project(project: Path) -> None:
    for name, content in PROJECT.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(content)


@contextmanager
def ctl_dev(lima: Lima) -> Iterator[Path]:
    """Run ``ctl dev`` in a terminal until it has printed its URLs, and yield its log. Press Ctrl-C afterwards."""
    log = lima.directory / "dev.log"
    command = lima.shell_command("ctl dev", lima.home / "shop")
    with log.open("wb") as output, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output) as process:
        try:
            until(lambda: "https://" in log.read_text() or process.poll() is not None, "the URLs", WAIT_S)
            assert process.poll() is None
            yield log
            process.communicate(b"\x03", WAIT_S)
        finally:
            process.kill()
            print(log.read_text())


def printed_urls(log: Path) -> list[str]:
    return list(dict.fromkeys(re.findall(r"https?://[\w.:-]+", log.read_text())))


def wait_for_page(lima: Lima, url: str, text: str) -> None:
    until(lambda: lima.host(f"curl -sS {url}") == text, f"{text!r} at {url}", WAIT_S, retry_on=AssertionError)


def test_the_cluster_runs_without_root_on_the_disk_of_the_guest(lima: Lima) -> None:
    assert lima.root.types(f"stat -c %u {GUEST_HOME}/.local/share/knarr/store") == f"{UID}\n"
    assert {path.name for path in lima.home.iterdir()} == {".lima", "my wheels", "shop"}


def test_kubectl_on_the_host_reaches_the_cluster(lima: Lima) -> None:
    assert re.search(r"^lima-knarr +Ready", lima.host("kubectl get nodes"), re.MULTILINE)
    lima.host("kubectl create configmap kept --from-literal=word=remembered")


def test_docker_on_the_host_runs_a_container_with_a_bind_mount(lima: Lima) -> None:
    lima.shell("ctl image from-host busybox --tag busybox:host")
    run = 'docker run --rm -i --memory=64m -v "$PWD:/mnt" busybox:host busybox'
    copy = "sh -c 'busybox cat - /sys/fs/cgroup/memory.max >/mnt/written'"
    lima.host(f"echo input | {run} {copy}")
    assert (lima.home / "written").read_text() == f"input\n{64 << 20}\n"
    assert (lima.home / "written").stat().st_uid == UID


def test_the_host_may_push_to_the_registry_and_keeps_its_port_5000(lima: Lima) -> None:
    post = "curl -s -o /dev/null -w '%{http_code}' -X POST"
    assert lima.host(f"{post} http://127.0.0.1:10262/v2/shop/blobs/uploads/") == "202"
    assert lima.host(f"{post} http://127.0.0.1:5000/v2/shop/blobs/uploads/ || true") == "000"


def test_dockers_name_for_the_host_refers_to_the_mac(lima: Lima) -> None:
    output = lima.host("docker run --rm busybox:host busybox grep host.docker.internal /etc/hosts")
    assert output.splitlines()[-1].split() == [NAT_GATEWAY, "host.docker.internal"]


def test_a_save_on_the_host_changes_the_response_of_each_printed_url(lima: Lima) -> None:
    (lima.home / "ca.crt").write_text(lima.shell("ctl trust --print"))
    with ctl_dev(lima) as log:
        urls = printed_urls(log)
        assert {url.partition(":")[0] for url in urls} == {"http", "https"}
        wait_for_page(lima, urls[0], "first")
        (lima.home / "shop/www/index.html").write_text("second")
        for url in urls:
            wait_for_page(lima, f"--cacert ca.crt {url}", "second")
        lima.host("docker exec shop-web-1 busybox sh -c 'echo -n stored >/www/data/file'")


def test_the_links_of_ctl_url_and_ctl_ui_open_on_the_host(lima: Lima) -> None:
    wait_for_page(lima, lima.shell("ctl url service/web").strip(), "second")
    lima.shell(
        "ctl create deployment inner --image=shop-web && ctl expose deployment inner --port=80 --target-port=8080"
    )
    wait_for_page(lima, lima.shell("ctl url service/inner --timeout=5m").strip(), "first")
    output = lima.shell("ctl ui")
    assert "ssh -L" not in output
    link = re.search(r"http://[^#\s]+", output)[0]
    assert "<title>knarr" in lima.host(f"curl -fsS {link}")


def test_the_pytest_fixture_runs_in_the_guest(lima: Lima) -> None:
    # To rewrite assertions, pytest would compile knarr's modules again, which is very slow on an emulated CPU.
    script = ". ~/knarr-venv/bin/activate; pip install pytest; pytest --assert=plain"
    assert "1 passed" in lima.shell(script, lima.home / "shop")


def test_a_restart_needs_no_source_and_keeps_the_data(lima: Lima) -> None:
    shutil.rmtree(lima.home / "my wheels")
    project = lima.home / "shop"
    shutil.copytree(project.rename(lima.home / "old"), project)  # inode numbers need not survive a restart
    give_to_user(project)
    lima.restart({"source": "/gone"})
    assert lima.host("kubectl get configmap kept -o jsonpath={.data.word}") == "remembered"
    assert "busybox:host" in lima.host("docker images --format '{{.Repository}}:{{.Tag}}'").split()
    (project / "www/index.html").write_text("third")
    with ctl_dev(lima) as log:
        url = printed_urls(log)[0]
        wait_for_page(lima, url, "third")
        wait_for_page(lima, f"{url}/data/file", "stored")


def test_docker_on_the_host_starts_the_engine_after_ctl_down(lima: Lima) -> None:
    lima.shell("ctl down")
    output = lima.host("docker run --rm busybox:host busybox echo again")
    assert output.splitlines()[-1] == "again"  # a warning comes first, because the guest has no name server
