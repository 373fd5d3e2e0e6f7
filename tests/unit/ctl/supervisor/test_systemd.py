"""The systemd unit that starts a cluster."""

import os
import stat
import subprocess
from pathlib import Path

import pytest

from knarr.ctl.local.host import systemd
from knarr.ctl.local.host.supervisor_client import supervisor
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import DEFAULT_STATE_DIR, Layout

ODD = '/tmp/a dir/o\'dd $HOME 100%n "x"'


@pytest.fixture(autouse=True)
def of_root(monkeypatch: pytest.MonkeyPatch) -> None:
    """Generate system units, regardless of which user runs the tests."""
    monkeypatch.setattr(systemd, "IS_USER_UNIT", False)


def test_a_unit_is_named_after_its_cluster_as_systemd_escapes_paths() -> None:
    assert systemd.unit_name(Layout(DEFAULT_STATE_DIR)) == "knarr.service"
    assert systemd.unit_name(Layout(Path("/srv/my-lab_1"))) == r"knarr-srv-my\x2dlab_1.service"


@pytest.mark.parametrize("state_dir", [str(DEFAULT_STATE_DIR), ODD], ids=["default", "odd"])
@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path: Path, state_dir: str) -> None:
    if os.geteuid() != 0 and not Path("/run/systemd").exists():
        pytest.skip("needs root")
    layout = Layout(Path(state_dir))
    unit = tmp_path / "knarr-test.service"
    unit.write_text(systemd.unit_text(layout, supervisor(layout).argv, {"PYTHONPATH": "/a b"}))
    result = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_paths_are_quoted_for_systemd() -> None:
    text = systemd.unit_text(Layout(Path(ODD)), ["/bin/python"])
    assert r'''knarr.ctl.admin.service stop "/tmp/a dir/o'dd $$HOME 100%%n \"x\""''' in text


def test_a_cluster_whose_directory_is_gone_is_not_started() -> None:
    text = systemd.unit_text(Layout(Path("/srv/lab")), ["/bin/python"])
    assert "\nConditionPathExists=/srv/lab/up.json\n" in text


def test_components_outlive_the_supervisor_in_the_unit() -> None:
    assert "\nKillMode=process\n" in systemd.unit_text(Layout(DEFAULT_STATE_DIR), ["/bin/python"])


def test_lack_of_memory_in_one_component_does_not_stop_the_cluster() -> None:
    assert "\nOOMPolicy=continue\n" in systemd.unit_text(Layout(DEFAULT_STATE_DIR), ["/bin/python"])


def test_a_missing_systemd_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd, "RUNNING", tmp_path / "none")
    monkeypatch.setattr(systemd, "UNITS", tmp_path)
    with pytest.raises(LocalClusterError, match="--boot needs systemd, which is not running here"):
        systemd.install(Layout(tmp_path / "x"), ["/bin/python"])
    assert not systemd.remove(Layout(tmp_path / "x"))
    assert not list(tmp_path.iterdir())


def test_proxy_variables_are_saved_for_the_next_boot_in_a_private_file(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    systemd.write_environment(
        layout, {"HTTPS_PROXY": "http://u:p@proxy", "no_proxy": "a", "AWS_SECRET_ACCESS_KEY": "s"}
    )
    assert systemd.read_environment(layout) == {"HTTPS_PROXY": "http://u:p@proxy", "no_proxy": "a"}
    assert stat.S_IMODE(layout.environment.stat().st_mode) == 0o600
    layout.environment.write_text("[")
    assert systemd.read_environment(layout) == {}


@pytest.mark.parametrize("is_user_unit", [False, True])
def test_a_unit_is_removed_while_its_stop_command_waits_for_the_lock(tmp_path, monkeypatch, is_user_unit):
    layout = Layout(tmp_path / "state")
    program = tmp_path / "systemctl"
    gave_up = tmp_path / "gave-up"
    program.write_text(f'#!/bin/bash\ncase " $* " in *" stop "*) read -rt 20 <>{tmp_path}/never; : >{gave_up};; esac\n')
    program.chmod(0o755)
    os.mkfifo(tmp_path / "never")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(systemd, "IS_USER_UNIT", is_user_unit)
    monkeypatch.setattr(systemd, "RUNNING", tmp_path)
    monkeypatch.setattr(systemd, "UNITS", tmp_path)
    monkeypatch.setattr(systemd, "STOP_TIMEOUT_S", 0.1)
    (tmp_path / systemd.unit_name(layout)).touch()
    assert systemd.remove(layout)
    assert not systemd.is_installed(layout) and not gave_up.exists()
