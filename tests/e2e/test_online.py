"""The program of ``make test-online`` runs against a local mirror with substitute images, on an isolated host.

If the mirror lacks an image, knarr tries the real registry. A proxy on loopback receives those requests, so that no
outside name is resolved.
"""

import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from online import IMAGES
from support.builds.readers import REGISTRY_PORT, registry, serving
from support.dockerd import enter
from support.kubelet_images import write_image
from support.rootless_host import PROJECT, Computer

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.timeout(400),
    pytest.mark.needs("docker-registry", "skopeo", "newuidmap"),
]

MIRROR = f"127.0.0.1:{REGISTRY_PORT}"
PROXY_PORT = 3128
SILENT_PROXY = f"import signal, socket; server = socket.create_server(('127.0.0.1', {PROXY_PORT})); signal.pause()"
CLUSTER_PASSED = {("the cluster", "start"): "passed", ("the cluster", "remove"): "passed"}


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Computer]:
    with Computer() as computer, registry(computer.pid, tmp_path):
        yield computer


@pytest.fixture
def silent_proxy(host: Computer) -> Iterator[None]:
    with serving(host.pid, PROXY_PORT, sys.executable, "-c", SILENT_PROXY):
        yield


def push_substitutes(host: Computer, images: tuple[str, ...]) -> None:
    archive = host.directory / "image.tar"
    for image in images:
        write_image(archive, image, {"sh": "/bin/sh"}, {"name": image.encode()}, {"Entrypoint": ["/bin/sh"]})
        target = f"docker://{MIRROR}/{image.partition('/')[2]}"
        copy = ["skopeo", "copy", "--quiet", "--dest-tls-verify=false", f"docker-archive:{archive}", target]
        subprocess.run([*enter(host.pid), *copy], check=True)


@contextmanager
def running(host: Computer, who: str, *flags: str) -> Iterator[subprocess.Popen]:
    """Run the program as "root" or "user", and check afterwards that it has left no files."""
    prefix = host.as_user
    if who == "root":
        del prefix[prefix.index("setpriv") : prefix.index("env")]
    with tempfile.TemporaryDirectory(dir="/tmp") as temporary:
        Path(temporary).chmod(0o1777)
        variables = [f"TMPDIR={temporary}", f"HTTPS_PROXY=http://ada:hunter2@127.0.0.1:{PROXY_PORT}"]
        command = ["env", f"--chdir={PROJECT}", *variables, "python", "-m", "tests.online", f"--mirror=http://{MIRROR}"]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([*prefix, *command, *flags], text=True, **streams) as process:
            yield process
        assert list(Path(temporary).iterdir()) == []
    # The empty directory in which a user's clusters reserve their networks may remain.
    assert [path for path in host.home.rglob("*") if not path.is_dir()] == []


def read_summary(process: subprocess.Popen, status: int) -> str:
    summary, progress = process.communicate()
    print(progress, summary)
    assert process.returncode == status
    assert "hunter2" not in summary + progress
    assert "Traceback" not in progress
    return summary


def outcomes(summary: str) -> dict[tuple[str, str], str]:
    rows = re.findall(r"^(\w+) +[\d.]+ s  (\w+) +(.+)", summary, re.MULTILINE)
    return {(subject, action): outcome for outcome, action, subject in rows}


def all_passed(images: tuple[str, ...]) -> dict[tuple[str, str], str]:
    return {(image, action): "passed" for image in images for action in ("pull", "container", "build", "pod")}


def test_every_step_passes_without_root(host):
    push_substitutes(host, IMAGES)
    with running(host, "user") as process:
        summary = read_summary(process, status=0)
    assert outcomes(summary) == CLUSTER_PASSED | all_passed(IMAGES)
    assert "User: not root\nProxy variables: HTTPS_PROXY\n" in summary


def test_a_missing_image_does_not_stop_the_others(host):
    push_substitutes(host, IMAGES[1:])
    with running(host, "root") as process:
        summary = read_summary(process, status=1)
    assert outcomes(summary) == CLUSTER_PASSED | all_passed(IMAGES[1:]) | {(IMAGES[0], "pull"): "FAILED"}
    assert f"the proxy 127.0.0.1:{PROXY_PORT}" in summary


@pytest.mark.usefixtures("silent_proxy")
def test_pulls_that_hang_end_at_the_time_limit(host):
    with running(host, "root", "--seconds=20") as process:
        summary = read_summary(process, status=1)
    assert outcomes(summary) == CLUSTER_PASSED | {(image, "pull"): "FAILED" for image in IMAGES}
    assert summary.count("the time limit was reached") == len(IMAGES)


@pytest.mark.usefixtures("silent_proxy")
def test_ctrl_c_removes_the_cluster_and_prints_the_summary(host):
    push_substitutes(host, IMAGES[:1])
    with running(host, "user") as process:
        assert any(IMAGES[0] in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
        summary = read_summary(process, status=130)
    expected = CLUSTER_PASSED | {(image, "pull"): "STOPPED" for image in IMAGES[1:]}
    assert outcomes(summary).items() >= expected.items()
