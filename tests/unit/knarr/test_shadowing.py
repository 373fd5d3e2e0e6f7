"""Third-party packages that shadow ours either cause a one-line error or do no harm."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.installation import shadowing

CTL = Path(sys.executable).with_name("ctl")
COMPONENTS = ("raftstore", "control", "cri_runtime", "cri_runtime.registry", "proxy")


@pytest.fixture
def project_dir(tmp_path: Path) -> Path:
    """A user's project with packages that have the same names as ours."""
    for name in ("protos", "control", "proxy"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('somebody else')\n")
    return tmp_path


def run(*command: str | Path, cwd: Path, **variables: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, timeout=60)


def test_our_own_packages_are_not_shadowed() -> None:
    assert shadowing.find_shadowed() == {} and shadowing.shadowing_error() == ""


def test_the_remedy_depends_on_where_the_package_is() -> None:
    places = {"protos": "/home/me/protos"}
    assert shadowing.format_error({}, "/home/me", "") == ""
    assert shadowing.format_error(places, "/home/me", "").endswith(
        "run the command in another directory, or rename that package"
    )
    assert shadowing.format_error(places, "/", "/opt:/home/me").endswith("remove /home/me from PYTHONPATH")
    assert shadowing.format_error(places, "/", "").endswith("for example with 'pipx install'")


def test_a_package_that_was_installed_over_ours_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, file in (
        ("knarr", "knarr/installation/shadowing.py"),
        ("python-control", "control/__init__.py"),
        ("other", "x.py"),
    ):
        (info := tmp_path / f"{name.replace('-', '_')}-1.dist-info").mkdir()
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
        (info / "RECORD").write_text(f"{file},,\n")
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(shadowing, "HOME", str(tmp_path))
    assert shadowing.find_shared_directories() == {"control": "python-control"}
    monkeypatch.setattr(shadowing, "find_shadowed", lambda names: {})
    assert "-m pip uninstall python-control'" in shadowing.explanation()


def test_a_directory_of_the_same_name_does_not_affect_ctl(project_dir: Path) -> None:
    result = run(CTL, "version", "--client", cwd=project_dir)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("component", COMPONENTS)
def test_components_report_a_shadowing_package_in_one_line(tmp_path: Path, component: str) -> None:
    (tmp_path / "protos").mkdir()
    (tmp_path / "protos/__init__.py").touch()
    result = run(sys.executable, "-m", component, "--help", cwd=tmp_path)
    [line] = result.stderr.splitlines()
    assert result.returncode == 1 and line.startswith("error: ") and f"{tmp_path}/protos" in line


@pytest.mark.parametrize("name", ["protos", "control"])
def test_ctl_reports_a_shadowing_package_in_one_line(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    (tmp_path / name / "__init__.py").touch()
    result = run(sys.executable, "-m", "ctl", "--server", "127.0.0.1:1", "get", "pods", cwd=tmp_path)
    assert result.returncode == 1 and result.stderr == (
        f"error: knarr's package '{name}' is shadowed by {tmp_path / name}: "
        "run the command in another directory, or rename that package\n"
    )


def test_the_test_cluster_works_beside_user_packages_of_the_same_names(project_dir: Path) -> None:
    for name in ("protos", "control", "proxy"):
        (project_dir / name / "__init__.py").write_text("MINE = True\n")
    script = (
        "import control, protos, proxy\n"
        "from ctl.lab.cluster import Cluster, CtlError\n"
        "assert control.MINE and protos.MINE and proxy.MINE\n"
        "try: Cluster(state_dir=__import__('pathlib').Path('x')).client()\n"
        "except CtlError as err: assert \"package 'protos'\" in str(err), err\n"
        "else: raise AssertionError\n"
        "print(Cluster(state_dir=__import__('pathlib').Path('x')).ctl('version', '--client'))\n"
    )
    result = run(sys.executable, "-c", script, cwd=project_dir)
    assert result.returncode == 0 and result.stdout.startswith("Client Version"), result.stderr


def test_a_checkout_whose_generated_code_is_older_than_its_source_is_reported(tmp_path: Path) -> None:
    (directory := tmp_path / "protos/etcd").mkdir(parents=True)
    for path in (directory / "kv.proto", tmp_path / "protos/fields.tsv"):
        path.touch()
    os.utime(directory / "kv.proto", (2, 2))
    os.utime(tmp_path / "protos/fields.tsv", (1, 1))
    assert shadowing.stale_code_error(str(tmp_path)) == ""  # an installed package has the times of its archive
    (tmp_path / "pyproject.toml").touch()
    assert shadowing.stale_code_error(str(tmp_path)).endswith(f"-m pip install --editable {tmp_path}'")
    os.utime(tmp_path / "protos/fields.tsv", (3, 3))
    assert shadowing.stale_code_error(str(tmp_path)) == ""
