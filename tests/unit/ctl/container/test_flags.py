"""Docker's flags are translated into API requests, and an invalid value is reported with a remedy."""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.streams import parse_detach_keys
from knarr.ctl.docker import flags
from knarr.ctl.docker.container.config import config_of
from knarr.ctl.docker.tree import ctl_container as container
from knarr.ctl.lib.errors import CtlError, report
from knarr.ctl.lib.parsing.parser import UsageError, read
from knarr.ctl.main import run


def fields(line: str) -> dict[str, Any]:
    """Return the request of ``create LINE image``, with its nested configs merged into the top level."""
    config = config_of(read(container, ["create", *shlex.split(line), "image"], Context)[2])
    return config | config["HostConfig"] | config["NetworkingConfig"]


def bindings(ip: str, port: str) -> list[dict[str, str]]:
    return [{"HostIp": ip, "HostPort": port}]


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("-p 8080:80", "PortBindings", {"80/tcp": bindings("", "8080")}),
        ("-p 127.0.0.1::53/UDP", "PortBindings", {"53/udp": bindings("127.0.0.1", "")}),
        ("-p [::1]:1:2", "PortBindings", {"2/tcp": bindings("::1", "1")}),
        ("-p 8000-8001:80-81", "PortBindings", {"80/tcp": bindings("", "8000"), "81/tcp": bindings("", "8001")}),
        ("-p 8000-8001:80", "PortBindings", {"80/tcp": bindings("", "8000-8001")}),
        ("-p 80 --expose 1-2/udp", "ExposedPorts", {"80/tcp": {}, "1/udp": {}, "2/udp": {}}),
        ("-m 1.5g", "Memory", 3 << 29),
        ("--memory-swap -1", "MemorySwap", -1),
        ("--cpus 0.07", "NanoCpus", 70_000_000),
        ("--cpu-quota 5000", "CpuQuota", 5000),
        ("--restart on-failure:3", "RestartPolicy", {"Name": "on-failure", "MaximumRetryCount": 3}),
        ("--entrypoint ''", "Entrypoint", [""]),
        ("-v /a:/b:ro -v data:/c -v /d", "Binds", ["/a:/b:ro", "data:/c"]),
        ("-v /a:/b -v /d", "Volumes", {"/d": {}}),
        ("--tmpfs /t:size=1m --tmpfs /u", "Tmpfs", {"/t": "size=1m", "/u": ""}),
        ("--ulimit core=1 --ulimit core=5:-1", "Ulimits", [{"Name": "core", "Soft": 5, "Hard": -1}]),
        ("--add-host a=::1 --add-host b:[fe80::1]", "ExtraHosts", ["a:::1", "b:fe80::1"]),
        (
            "--device /dev/a:r",
            "Devices",
            [{"PathOnHost": "/dev/a", "PathInContainer": "/dev/a", "CgroupPermissions": "r"}],
        ),
        ("--device a.example/gpu=0", "DeviceRequests", [{"Driver": "cdi", "DeviceIDs": ["a.example/gpu=0"]}]),
        ("--no-healthcheck", "Healthcheck", {"Test": ["NONE"]}),
        ("--health-cmd x --health-start-period 2s", "Healthcheck", {"Test": ["CMD-SHELL", "x"], "StartPeriod": 2e9}),
        ("", "Healthcheck", None),
        ("--network default", "NetworkMode", "bridge"),
        ("--network container:a", "EndpointsConfig", {}),
        (
            "--net a --net b --ip 10.0.0.2",
            "EndpointsConfig",
            {"a": {"IPAMConfig": {"IPv4Address": "10.0.0.2"}}, "b": {}},
        ),
        (
            "--net name=a,alias=y --net-alias x --link c",
            "EndpointsConfig",
            {"a": {"Aliases": ["x", "y"], "Links": ("c",)}},
        ),
        ("--log-driver none", "LogConfig", {"Type": "none", "Config": {}}),
    ],
)
def test_a_flag_becomes_a_field(line: str, name: str, value: Any) -> None:
    assert fields(line)[name] == value


@pytest.mark.parametrize(
    ("text", "count", "ids"),
    [("all", -1, None), ("2", 2, None), ("device=a", 0, ["a"]), ('"device=0,1"', 0, ["0", "1"])],
)
def test_gpus(text: str, count: int, ids: list[str] | None) -> None:
    assert flags.parse_gpus(text) == {"Driver": "", "Count": count, "DeviceIDs": ids, "Capabilities": [["gpu"]]}


def test_cgroup_namespace_and_recursion_of_binds() -> None:
    binds = " ".join(f"--mount type=bind,src=/s,dst=/d,bind-recursive={mode}" for mode in ("writable", "readonly"))
    host = fields(f"--cgroupns host {binds}")
    assert host["CgroupnsMode"] == "host"
    options = [mount["BindOptions"] for mount in host["Mounts"]]
    assert options == [{"ReadOnlyNonRecursive": True}, {"ReadOnlyForceRecursive": True}]


def test_mounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    bind, tmpfs, volume = fields(
        "--mount type=bind,src=./d,dst=/d,ro,bind-create-src --mount type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=700 "
        """--mount 'dst=/v,volume-nocopy,volume-label=a=b,"volume-opt=o=x,y"'"""
    )["Mounts"]
    assert (bind["Source"], bind["ReadOnly"], bind["BindOptions"]) == (
        f"{tmp_path}/d",
        True,
        {"CreateMountpoint": True},
    )
    assert tmpfs == {"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 1 << 20, "Mode": 0o700}}
    assert volume["VolumeOptions"] == {"NoCopy": True, "Labels": {"a": "b"}, "DriverConfig": {"Options": {"o": "x,y"}}}
    assert fields("-v ~nobody-here/x:/y -v .:/z")["Binds"] == [f"{tmp_path}/~nobody-here/x:/y", f"{tmp_path}:/z"]


def test_files_named_by_flags_are_read_by_the_client(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("# no\n\nA=file\nB=b=c\n")
    assert flags.parse_env(["A=flag", "HERE", "GONE"], [file], {"HERE": "1"}) == ["A=flag", "B=b=c", "HERE=1"]
    file.write_text("{}")
    options = fields(f"--security-opt seccomp={file} --security-opt seccomp=unconfined")["SecurityOpt"]
    assert options == ["seccomp={}", "seccomp=unconfined"]


@pytest.mark.parametrize("text", ["x", "80:", "8080:80/ip", "1-2:3-5", "70000", "2-1", "1:2:3:4", "web:80:80", ""])
def test_an_invalid_port_is_refused(text: str) -> None:
    with pytest.raises(CtlError, match="invalid publish spec"):
        flags.parse_ports([text])


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("-m lots", 'invalid argument "lots" for "--memory"'),
        ("--cpus -1", "at least 0.01"),
        ("--cpus nan", "at least 0.01"),
        ("--cpu-shares 99999999999", "too large"),
        ("--pids-limit -2", "-1 for no limit"),
        ("-e =x", "expected NAME=VALUE"),
        ("--env-file /no/such", "--env-file /no/such: No such file or directory"),
        ("--security-opt seccomp=/no/such", "No such file or directory"),
        ("-v :/b", "empty section between colons"),
        ("--mount type=tmpfs", "target is required"),
        ("--mount dst=/d,color=red", "unknown option color"),
        ("--mount type=bind,src=/,dst=/d,volume-nocopy", "not valid for type bind"),
        ("--mount dst=/d,ro=maybe", "must be true or false"),
        ("--ulimit nofile", "NAME=SOFT[:HARD]"),
        ("--ulimit nofile=-1:2", "less than or equal to hard limit"),
        ("--add-host a:x", "expected HOST:IP"),
        ("--dns here", 'invalid argument "here" for "--dns"'),
        ("--gpus some", "write all, a number"),
        ("--health-interval 3", 'invalid argument "3" for "--health-interval"'),
        ("--no-healthcheck --health-retries 2", "conflicts with --health-*"),
        ("--net a --net a", "specified multiple times"),
        ("--net alias=a", "name=NAME"),
        ("--rm --restart always", "cannot specify both"),
    ],
)
def test_an_invalid_value_is_rejected(line: str, says: str) -> None:
    with pytest.raises((CtlError, UsageError), match=re.escape(says)):
        fields(line)


@pytest.mark.parametrize("text", ["\u00b2", "9" * 400, "9" * 25, "on-failure:\u00b2"])
@pytest.mark.parametrize("flag", ["-m", "--cpus", "-p", "--expose", "--stop-timeout", "--health-timeout"])
def test_unusual_numbers_are_rejected_without_a_traceback(flag: str, text: str) -> None:
    with pytest.raises((CtlError, UsageError)):
        fields(f"{flag} {text}")


def test_detach_keys() -> None:
    assert parse_detach_keys("ctrl-p,ctrl-q,a") == b"\x10\x11a"
    with pytest.raises(CtlError, match="invalid detach keys"):
        parse_detach_keys("ctrl-1")


def test_usage_errors_of_run_exit_with_125() -> None:
    with pytest.raises(UsageError, match="No such option") as caught:
        run(["container", "run", "--nosuch"])
    assert report(caught.value) == 125
