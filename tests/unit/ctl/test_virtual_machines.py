"""What knarr does differently in a virtual machine of Lima or WSL."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from knarr.ctl.admin import service
from knarr.ctl.local.host import stop_unit
from knarr.ctl.local.host.port_forwarder.clients import mark_for
from knarr.ctl.local.host.rootless import cgroup
from knarr.ctl.local.state.layout import Layout
from knarr.linux import host_access
from knarr.linux.socket_owner import OTHER_USER_ADDRESS


@pytest.fixture(params=[True, False])
def is_lima(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> bool:
    hosts = tmp_path / "hosts"
    hosts.write_text("#192.0.2.1 host.lima.internal\n\nfd00::2 host.lima.internal\n192.168.5.2\thost.lima.internal\n")
    monkeypatch.setattr(host_access, "HOSTS", hosts)
    monkeypatch.setattr(host_access, "LIMA_DATA", tmp_path if request.param else tmp_path / "absent")
    return request.param


def test_only_dockers_name_for_the_host_refers_to_the_mac(is_lima: bool) -> None:
    assert host_access.lima_host_address("Host.Docker.Internal") == ("192.168.5.2" if is_lima else "")
    assert host_access.lima_host_address("host.knarr.internal") == ""


def test_a_shutdown_ends_before_lima_cuts_the_power(
    is_lima: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    layout = Layout(tmp_path)
    layout.settings.write_text("{}")
    monkeypatch.setattr(service, "bring_down", bring_down := Mock())
    service.shutdown(layout)
    assert bring_down.call_args.kwargs["timeout_s"] == (15 if is_lima else 60)


@pytest.mark.parametrize(("has_relay", "expected"), [(True, [0, 501]), (False, [501])])
def test_only_the_owner_and_the_relay_act_for_the_owner(has_relay: bool, expected: list[int]) -> None:
    marks = {user: mark_for(user, 501, has_relay) for user in (None, 0, 501, 502, 65534)}
    assert [user for user, mark in marks.items() if not mark] == expected
    assert [user for user, mark in marks.items() if mark == OTHER_USER_ADDRESS] == [None, 502, 65534]


@pytest.mark.parametrize("top", ["", "/wsl-user/distro-7/systemd"])
def test_systemds_cgroups_need_not_begin_at_the_root(top: str) -> None:
    expected = Path(f"/sys/fs/cgroup{top}/user.slice/user-5.slice/user@5.service")
    assert cgroup.user_service(5, f"{top}/init.scope") == expected
    assert stop_unit.is_session(f"{top}/user.slice/user-5.slice/session-1.scope")
    assert not stop_unit.is_session(f"{top}/system.slice/knarr.service")
