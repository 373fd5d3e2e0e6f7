"""The flags for health checks, networks, limits, logs and volumes take effect."""

import json
from pathlib import Path
from typing import Any

from support.waiting import until

BUSYBOX = ("busybox", "busybox")
SLEEP = (*BUSYBOX, "sleep", "1000")


def test_a_health_check_follows_its_command(node: Any) -> None:
    check = ("--health-cmd", "test -e /well", "--health-interval", "50ms", "--health-retries", "1")
    node.container("run", "-d", "--name", "box", *check, "python:host", *SLEEP[1:])
    until(lambda: "(unhealthy)" in node.container("ps"))
    node.container("exec", "box", "busybox", "touch", "/well")
    until(lambda: node.container("ps", "-f", "health=healthy", "--format", "{{.Names}}") == "box\n")
    node.container("create", "--name", "plain", *SLEEP)
    form = "{{if .State.Health}}{{.State.Health.Status}}{{else}}none{{end}}"
    assert node.container("inspect", "-f", form, "box", "plain") == "healthy\nnone\n"


def test_addresses_and_names_on_several_networks(node: Any) -> None:
    subnet = node.pod_cidr.replace("10.240.", "10.243.")  # other engines of this host allocate the default subnets
    for name in ("front", "back"):
        node.container("network", "create", name)
    node.container("network", "rm", "front")
    node.container("network", "create", "--subnet", subnet, "front")
    assert node.container("network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}", "front").strip() == subnet
    address = subnet.rpartition(".")[0] + ".77"
    mac = "02:42:00:00:00:77"
    args = ("--network", "front", "--network", "name=back,alias=behind", "--ip", address, "--mac-address", mac)
    node.container("run", "-d", "--name", "web", *args, "--network-alias", "www", *SLEEP)
    assert mac in node.container("exec", "web", "busybox", "ip", "link")
    assert node.container("ps", "--format", "{{.Networks}}") == "back,front\n"
    for network, name in (("front", "www"), ("front", "linked"), ("back", "behind")):
        output = node.container(
            "run", "--rm", "--network", network, "--link", "web:linked", *BUSYBOX, "ping", "-c1", name
        )
        assert (f"({address})" in output) == (network == "front")
    assert node.container("system", "prune", "-f").count("Deleted Networks") == 0
    node.container("rm", "-f", "web")
    assert "Deleted Networks:\n" in node.container("system", "prune", "-f")
    assert "front" not in node.container("network", "ls")


def test_cpu_quota_host_uts_and_log_driver_none(node: Any) -> None:
    args = ("--cpu-period", "50000", "--cpu-quota", "25000", "--uts", "host", "--log-driver", "none", "--name", "box")
    script = "busybox hostname; cd /sys/fs/cgroup; busybox cat cpu.max || busybox cat cpu/cpu.cfs_{quota,period}_us"
    output = node.container("run", *args, "--userns", "host", "python:host", "bash", "-c", script)
    assert output.split() == [Path("/proc/sys/kernel/hostname").read_text().strip(), "25000", "50000"]
    assert "does not support reading" in node.run("container", "logs", "box").stderr


def test_a_volume_with_options_is_mounted(node: Any) -> None:
    node.container("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "-o", "o=size=2m", "small")
    assert " 2048 " in node.container("run", "--name", "box", "-v", "small:/small", *BUSYBOX, "df", "-k", "/small")
    details = node.container("system", "df", "-v").splitlines()
    assert ["small", "1"] in [line.split()[:2] for line in details] and any(line.endswith(" box") for line in details)
    node.container("rm", "box")
    node.container("volume", "rm", "small")


def test_past_events_are_replayed(node: Any) -> None:
    container = node.container("run", "-d", *BUSYBOX, "true").strip()
    node.container("wait", container)
    period = ("events", "--since", "10m", "--until", "0s", "-f", f"container={container}")
    assert node.container(*period, "--format", "{{.Action}}").split() == ["create", "start", "die"]
    assert json.loads(node.container("system", "info", "-f", "json"))["ContainersStopped"] == 1
    assert "ApiVersion: 1." in node.container("system", "version")


def test_a_directory_is_copied_by_dockers_rules(node: Any, tmp_path: Path) -> None:
    script = "busybox mkdir -m 750 /d; echo x >/d/f; busybox ln -s /d /link"
    node.container("run", "--name", "box", *BUSYBOX, "sh", "-c", script)
    for source, target in (("/d", "new"), ("/d", "new"), ("/d/.", "contents"), ("/link", "link")):
        node.container("cp", f"box:{source}", str(tmp_path / target))
    node.container("cp", "-L", "box:/link", str(tmp_path / "contents"))
    names = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("f")}
    assert names == {"new/f", "new/d/f", "contents/f", "contents/link/f"}
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o750 and (tmp_path / "link").readlink() == Path("/d")
    for source, target in (("new/d", "/link"), ("new/d/.", "/e"), ("new/f", "/e/g")):
        node.container("cp", f"{tmp_path}/{source}", f"box:{target}")
    assert {"A /d/d/f", "A /e/f", "A /e/g"} <= {*node.container("diff", "box").splitlines()}


def test_custom_keys_detach_from_attach_and_exec(node: Any, terminal: Any) -> None:
    node.container("run", "-dit", "--rm", "--name", "box", *BUSYBOX, "sh")
    for args in (
        ("exec", "-it", "--detach-keys=ctrl-a,x", "box", "busybox", "sh"),
        ("attach", "--detach-keys=ctrl-a,x", "box"),
    ):
        with terminal(*node.flags, "container", *args) as user:
            user.type(b"echo $((6 * 7))\r")
            user.read_until(b"42\r\n")
            user.type(b"\x01x")
            assert user.end() == 0 and (b"read escape sequence" in user.output) == (args[0] == "attach")
    assert len(node.container("top", "box").splitlines()) == 3
