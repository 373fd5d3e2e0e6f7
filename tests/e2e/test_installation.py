"""The wheel, installed as users install it: on several builds of Python, and beside other distributions.

Everything is installed offline, from the wheels that ``make judges`` has downloaded.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.rootless_host import PROJECT, USER, Computer
from versions.__main__ import NO_SOURCE
from versions.downloads import WHEELS, python_of

from knarr.installation.packages import PACKAGES

UV = Path(sys.executable).with_name("uv")
OFFLINE = ("--no-index", f"--find-links={WHEELS}")
LAST_WITH_TOP_LEVEL_PACKAGES = "7395da3b"

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(900), pytest.mark.needs("newuidmap")]


def run(*command, **options) -> str:
    result = subprocess.run(command, capture_output=True, text=True, **{"cwd": "/", **options})
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    """A directory that every user may read."""
    if not (WHEELS / "pyproject.toml").exists():
        pytest.skip("needs the downloads of make judges")
    with tempfile.TemporaryDirectory(prefix="installation-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def uv(directory: Path, *words, **variables) -> None:
    environment = {**os.environ, "UV_CACHE_DIR": str(directory / "cache"), "UV_OFFLINE": "1", **variables}
    run(UV, "--quiet", "--no-config", *words, env=environment)


def build(directory: Path, source: Path, *flags: str) -> Path:
    uv(directory, "build", *flags, *OFFLINE, f"--python={sys.executable}", source)
    return next(source.glob("dist/*.whl"))


@pytest.fixture(scope="module")
def wheel(directory: Path) -> Path:
    """Built from the source distribution, which must therefore be complete."""
    source = shutil.copytree(PROJECT, directory / "source", symlinks=True, ignore=NO_SOURCE)
    shutil.rmtree(source / "build", ignore_errors=True)
    shutil.rmtree(source / "dist", ignore_errors=True)
    return build(directory, source)


class Environment:
    def __init__(self, directory: Path, name: str) -> None:
        self._directory = directory
        self.prefix = directory / name
        self.python = self.prefix / "bin/python"
        uv(directory, "venv", f"--python={sys.executable}", self.prefix)

    def install(self, *requirements) -> None:
        uv(self._directory, "pip", "install", f"--python={self.python}", *OFFLINE, *requirements)

    def pip(self, *words) -> None:
        run(sys.executable, "-m", "pip", "--python", self.python, *words)

    def files(self) -> dict[str, bytes]:
        site = next(self.prefix.glob("lib/*/site-packages"))
        paths = [path for path in site.rglob("*") if path.is_file() and path.parent.name != "__pycache__"]
        return {str(path.relative_to(site)): path.read_bytes() for path in paths}


@pytest.fixture(scope="module")
def tool(directory: Path, wheel: Path):
    """Installs knarr with 'uv tool install' on a build of Python, and returns the directory that has its ctl."""

    def install(name: str) -> Path:
        if not python_of(name).exists():
            pytest.skip(f"needs a {name} Python")
        tools = directory / f"tools-{name}"
        programs = directory / f"bin-{name}"
        if not programs.exists():
            flags = (f"--python={python_of(name).resolve()}", *OFFLINE)
            uv(directory, "tool", "install", *flags, wheel, UV_TOOL_DIR=str(tools), UV_TOOL_BIN_DIR=str(programs))
            # uv compiles nothing. A user owns their tools, or else every process would compile its modules again.
            for parent, _, _ in os.walk(tools):
                os.chown(parent, USER, USER)
        return programs

    return install


def test_the_wheel_has_one_top_level_name(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = {name.partition("/")[0] for name in archive.namelist()}
    assert {name for name in names if not name.endswith(".dist-info")} == {"knarr"}


def test_the_wheel_has_the_data_files_of_every_package(wheel: Path) -> None:
    tracked = run("git", "-C", PROJECT, "ls-files", *PACKAGES).splitlines()
    expected = {f"knarr/{name}" for name in tracked if not name.endswith((".md", ".toml", ".S"))}
    with zipfile.ZipFile(wheel) as archive:
        assert {*expected, "knarr/protos/fields.tsv", "knarr/py.typed"} - {*archive.namelist()} == set()


@pytest.mark.parametrize(
    ("python", "is_root"),
    [
        ("conda", False),
        pytest.param("conda", True, marks=pytest.mark.long),
        pytest.param("standalone", True, marks=pytest.mark.long),
        pytest.param("standalone", False, marks=pytest.mark.long),
    ],
)
def test_the_quick_start_serves_its_app(tool, python: str, is_root: bool) -> None:
    block = (PROJECT / "README.md").read_text().partition("```console\n")[2].partition("```")[0]
    commands = "\n".join(re.findall(r"^\$ (.*)", block, re.MULTILINE))
    path = f"{tool(python)}:{python_of(python).resolve().parent}:/usr/bin:/bin:/usr/sbin"
    with Computer() as host:
        root = ["nsenter", "-t", str(host.pid), "-n", "-m", "env", "-i", f"HOME={host.directory}"]
        prefix = [*root, f"KNARR_STATE_DIR={host.directory}/state"] if is_root else host.as_user
        shell = [*prefix, f"PATH={path}", "sh", "-ec"]
        try:
            assert "You've hit web" in run(*shell, commands)
            doctor = subprocess.run([*shell, "ctl doctor"], capture_output=True, text=True, cwd="/")
            assert "Python 3." in doctor.stdout and "Traceback" not in doctor.stderr
        finally:
            run(*shell, "ctl down --purge --timeout 0")


@pytest.mark.parametrize("knarr_is_first", [pytest.param(True, marks=pytest.mark.long), False])
def test_knarr_and_other_distributions_leave_each_other_whole(directory: Path, wheel: Path, knarr_is_first) -> None:
    environment = Environment(directory, f"beside-{knarr_is_first}")
    ours, theirs = [wheel], ["--no-deps", "proxy.py", "control"]
    environment.install(*(ours if knarr_is_first else theirs))
    before = environment.files()
    environment.install(*(theirs if knarr_is_first else ours))
    assert before.items() <= environment.files().items()
    assert "proxy.py" in run(environment.python, "-m", "proxy", "--help")
    assert "--services" in run(environment.python, "-m", "knarr.proxy", "--help")
    if not knarr_is_first:
        ctl = environment.prefix / "bin/ctl"
        assert "node/" in run(ctl, "test-cluster", "--no-containers", "--", ctl, "get", "nodes", "-o", "name")
    environment.pip("uninstall", "--yes", *(["proxy.py", "control"] if knarr_is_first else ["knarr"]))
    assert before.items() <= environment.files().items()
    module = "knarr.control.client, knarr.proxy.planning" if knarr_is_first else "proxy.http"
    run(environment.python, "-c", f"import {module}")


TYPED_PROGRAM = """
import knarr
from knarr.control.client import Client
from protos import orders_pb2
from knarr.raftstore.replicated import register

client: knarr.Client = Client("127.0.0.1:1")
reveal_type(client)
reveal_type(orders_pb2.NAME)
reveal_type(register)
"""


def test_a_type_checker_sees_the_public_names_and_the_projects_own(directory: Path, wheel: Path, tmp_path) -> None:
    environment = Environment(directory, "typed")
    environment.install("--no-deps", wheel)
    (tmp_path / "protos").mkdir()
    (tmp_path / "protos/orders_pb2.py").write_text("NAME = 'mine'\n")
    (tmp_path / "program.py").write_text(TYPED_PROGRAM)
    output = run(
        sys.executable, "-P", "-m", "mypy", f"--python-executable={environment.python}", "program.py", cwd=tmp_path
    )
    client, name, function = re.findall(r'Revealed type is "(.*)"', output)
    assert client == "knarr.control.client.client.Client" and name.endswith("str") and function.startswith("def ")


PROJECT_TEST = """
import google.protobuf, pytest
import ctl, protos.orders

def test_app(knarr_env):
    assert google.protobuf.__version__.startswith("4.") and ctl.MINE and protos.orders.MINE
    knarr_env.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"b": "c"}})
    assert knarr_env.get("configmap/a")["data"] == {"b": "c"}
    with pytest.raises(knarr_env.CtlError, match="another environment"):
        knarr_env.client()
"""


def test_a_project_with_an_older_protobuf_uses_the_fixture_of_a_tool(directory: Path, tool, tmp_path: Path) -> None:
    environment = Environment(directory, "older-protobuf")
    environment.install("pytest", "protobuf<5")
    page = (PROJECT / "docs/test/pytest.md").read_text()
    conftest = next(code for code in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "pytest-path" in code)
    (tmp_path / "conftest.py").write_text(conftest)
    (tmp_path / "protos").mkdir()
    for name in ("ctl.py", "protos/orders.py"):
        (tmp_path / name).write_text("MINE = True\n")
    (tmp_path / "test_app.py").write_text(PROJECT_TEST)
    variables = {**os.environ, "PATH": f"{tool('conda')}:/usr/bin:/bin"}
    pytest_command = f"{shlex.quote(str(environment.python))} -m pytest -q --knarr-no-containers"
    assert "1 passed" in run("sh", "-ec", pytest_command, cwd=tmp_path, env=variables)
    # A teammate may use the same conftest.py in an environment that has knarr.
    (tmp_path / "test_app.py").write_text("def test_nothing(): pass\n")
    assert "1 passed" in run(sys.executable, "-m", "pytest", "-q", "--knarr-no-containers", cwd=tmp_path, env=variables)


@pytest.mark.long
def test_an_upgrade_by_pip_leaves_no_old_files(directory: Path, wheel: Path) -> None:
    (source := directory / "release").mkdir()
    archive = subprocess.run(["git", "-C", PROJECT, "archive", LAST_WITH_TOP_LEVEL_PACKAGES], capture_output=True)
    if archive.returncode:
        pytest.skip(f"needs the commit {LAST_WITH_TOP_LEVEL_PACKAGES}: run the tests in a complete clone")
    subprocess.run(["tar", "-xC", source], input=archive.stdout, check=True)
    # Only today's tools for the build have been downloaded.
    current = tomllib.loads((PROJECT / "pyproject.toml").read_text())["build-system"]["requires"]
    settings = source / "pyproject.toml"
    settings.write_text(re.sub(r"(?s)requires = \[.*?\]", f"requires = {current}", settings.read_text(), count=1))
    upgraded = Environment(directory, "upgraded")
    fresh = Environment(directory, "fresh")
    upgraded.pip("install", "--no-deps", build(directory, source, "--wheel"))
    listings = []
    for environment in (upgraded, fresh):
        environment.pip("install", "--no-deps", wheel)
        site = next(environment.prefix.glob("lib/*/site-packages"))
        listings.append({path.relative_to(site) for path in site.rglob("*")})
    assert listings[0] == listings[1]
