"""Containers start on a Python that finds a library in an unusual way, and a helper that cannot start is explained."""

import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from support.rootless_host import PROJECT, Computer

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(300), pytest.mark.needs("newuidmap", "busybox")]

PYTHON = Path(sys.executable).resolve()


@pytest.fixture
def host():
    with Computer() as host:
        try:
            yield host
        finally:
            host.ctl("down", "--purge", "--timeout=0")


def environment_of(directory: Path, program: bytes) -> Path:
    """Create a virtual environment whose Python is a link to this program, and return that link."""
    for name in ("base/bin", "venv/bin", f"venv/lib/python{sysconfig.get_python_version()}/site-packages"):
        (directory / name).mkdir(parents=True)
    (directory / "base/lib").symlink_to(PYTHON.parents[1] / "lib")
    (directory / "base/bin/python3").write_bytes(program)
    (directory / "base/bin/python3").chmod(0o755)
    (directory / "venv/bin/python").symlink_to(directory / "base/bin/python3")
    (directory / "venv/pyvenv.cfg").write_text(f"home = {directory}/base/bin\n")
    site = next(directory.glob("venv/lib/*/site-packages"))
    (site / "knarr.pth").write_text(f"{PROJECT}\n{sysconfig.get_path('purelib')}\n")
    return directory / "venv/bin/python"


@pytest.mark.needs("patchelf", "cc")
@pytest.mark.parametrize("name", ["$ORIGIN/libown.so", "libown.so"])
def test_a_container_starts_on_a_python_with_a_library_of_its_own(host, name):
    python = environment_of(host.directory, PYTHON.read_bytes())
    subprocess.run(["patchelf", "--add-needed", name, python.resolve()], check=True)
    subprocess.run(["cc", "-shared", "-xc", "/dev/null", "-o", host.directory / "base/bin/libown.so"], check=True)
    variables = [] if "ORIGIN" in name else [f"LD_LIBRARY_PATH={host.directory}/base/bin"]
    host.run(*variables, str(python), "-m", "knarr.ctl", "up")
    host.ctl("image", "from-host", "busybox", "--tag=box:1")
    assert "LD_LIBRARY_PATH" not in host.ctl("container", "run", "--rm", "box:1", "busybox", "env")


@pytest.mark.parametrize(
    ("file", "message"),
    [
        ("cri_runtime/shim/zygote.py", "the process that starts pods .* exited with code 1"),
        ("ctl/local/host/rootless/holder.py", "the namespace keeper exited with code 1"),
        ("proxy/worker.py", "the data plane has exited during its start"),
    ],
)
def test_the_error_shows_what_a_helper_has_printed(host, file, message):
    broken = host.directory / "broken.py"
    broken.write_text("raise SystemExit('no such library')\n")
    mount = ["nsenter", "-t", str(host.pid), "-m"]
    subprocess.run([*mount, "mount", "--bind", broken, PROJECT / file], check=True)
    result = host.run("ctl", "up", check=False)
    assert result.returncode == 1 and re.search(message, result.stderr) and "  | no such library" in result.stderr
