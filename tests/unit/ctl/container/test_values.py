"""Values of docker's flags: what is accepted, and errors that say what to write instead."""

import re
from pathlib import Path

import pytest

from ctl.container import flags
from ctl.container.restarts import parse_policy
from ctl.container.spec import Mount, Port, Spec, container_config
from ctl.errors import CtlError
from knarr.text import reason

VOLUMES = Path("/volumes")


def test_protocols_in_any_case_and_ranges_of_exposed_ports() -> None:
    assert flags.parse_ports(["53:53/UDP"]) == [Port(53, 53, "", "udp")]
    assert flags.parse_exposed(["80", "8000-8001/udp"]) == ["80/tcp", "8000/udp", "8001/udp"]


def test_bind_mounts_from_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "d").mkdir()
    assert flags.parse_mount("type=bind,src=./d,dst=/d", VOLUMES) == Mount("bind", "/d", f"{tmp_path}/d")
    mount = flags.parse_mount("type=bind,src=./new,dst=/d,bind-create-src,bind-recursive=enabled", VOLUMES)
    assert mount == Mount("bind", "/d", f"{tmp_path}/new")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("dst=/d,volume-opt=type=nfs", "mount it on this node"),
        ("type=bind,src=/,dst=/d,bind-recursive=disabled", "leave bind-recursive out"),
        ("dst=/d,colour=red", "unknown option colour"),
    ],
)
def test_options_of_mounts_that_are_missing(text: str, says: str) -> None:
    with pytest.raises(CtlError, match=says):
        flags.parse_mount(text, VOLUMES)


@pytest.mark.parametrize("options", ["foo", "size", "rw=1", "size=1m,suid"])
def test_a_wrong_option_of_a_tmpfs_is_not_ignored(options: str) -> None:
    with pytest.raises(CtlError, match="invalid tmpfs option"):
        flags.parse_tmpfs(f"/t:{options}")
    assert flags.parse_tmpfs("/t:ro,noexec,size=1m").readonly


def test_groups_and_servers() -> None:
    assert flags.parse_groups(["10"]) == [10] and flags.parse_addresses(["::1"], "--dns") == ["::1"]
    with pytest.raises(CtlError, match="--group-add video: give the group's number"):
        flags.parse_groups(["video"])
    with pytest.raises(CtlError, match='invalid argument "here" for "--dns"'):
        flags.parse_addresses(["here"], "--dns")


@pytest.mark.parametrize(
    ("text", "says"), [("80-81:80", "to get any that is free: -p 80"), ("1:2:3:4", re.escape("write [[IP:]HOST:]"))]
)
def test_wrong_ports_have_a_remedy(text: str, says: str) -> None:
    with pytest.raises(CtlError, match=says):
        flags.parse_ports([text])


def test_a_group_without_a_user_is_roots() -> None:
    security = container_config(Spec(user=":10"), 0, {}).linux.security_context
    assert (security.run_as_user.value, security.HasField("run_as_user"), security.run_as_group.value) == (0, True, 10)
    assert container_config(Spec(user=":wheel"), 0, {}).linux.security_context.run_as_username == "0:wheel"


@pytest.mark.parametrize("text", ["\u00b2", "RTMAX-99", "9" * 400, "9" * 25, "on-failure:\u00b2"])
def test_odd_numbers_are_refused_in_a_sentence(text: str) -> None:
    for parse in (flags.parse_signal, flags.parse_memory, flags.parse_cpus, parse_policy):
        with pytest.raises(CtlError):
            parse(text)
    for parse_all in (flags.parse_ports, flags.parse_groups, flags.parse_exposed):
        with pytest.raises(CtlError):
            parse_all([text])


def test_a_home_that_is_not_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert flags.parse_volume("~nobody-here/x:/y", VOLUMES).source == f"{tmp_path}/~nobody-here/x"


def test_the_reason_of_an_error_has_no_number() -> None:
    assert reason(FileNotFoundError(2, "No such file or directory", "/x")) == "No such file or directory"
    assert reason(ValueError("bad")) == "bad"
