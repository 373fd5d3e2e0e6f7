"""The pure rules of pods: states, users, capabilities, signals, validation, files."""

import errno
import signal
from pathlib import Path

import pytest

from knarr.cri_runtime.cgroups.base import CgroupError
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.pod import capabilities, extensions, files, lifecycle, signals, spec
from knarr.cri_runtime.pod.errors import InvalidConfig, WrongState
from knarr.cri_runtime.pod.exec_output import RESPONSE_MAX, truncate_output
from knarr.cri_runtime.pod.extensions import ExecOptions
from knarr.cri_runtime.pod.records import (
    ContainerRecord,
    SandboxRecord,
    Status,
    decode_container,
    decode_sandbox,
    encode,
)
from knarr.cri_runtime.pod.users import User, UserRequest, read_from_layers, resolve
from knarr.cri_runtime.pod.validate import validate_container, validate_sandbox
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri

# --- states


def container(state: str = "created") -> ContainerRecord:
    return ContainerRecord(
        "c", "s", b"", "sha256:1", "ref", 1, "/knarr/c", "", 0, 0, (0,), 15, b"", status=Status(state)
    )


RUNNING = {"state": "running", "pid": 7, "started_at": 2}


def exited(code: int, **more: object) -> dict:
    return {"state": "exited", "exit_code": code, "started_at": 2, "finished_at": 3, **more}


def test_a_container_moves_forward_only() -> None:
    running = lifecycle.apply_report(container(), RUNNING)
    assert (running.status.state, running.status.pid) == ("running", 7)
    done = lifecycle.apply_report(running, exited(0))
    assert (done.status.state, done.status.reason, done.status.pid) == ("exited", "Completed", 0)
    assert lifecycle.apply_report(done, RUNNING) == done == lifecycle.apply_report(done, exited(1))


@pytest.mark.parametrize(
    ("report", "code", "reason"),
    [
        (exited(0), 0, "Completed"),
        (exited(1), 1, "Error"),
        (exited(137, oom=True), 137, "OOMKilled"),
        (exited(0, oom=True), 0, "OOMKilled"),  # as in containerd and dockerd
        (exited(128, error={"step": "exec", "errno": 2, "path": "/x", "text": "gone"}), 128, "StartError"),
    ],
)
def test_reasons(report: dict, code: int, reason: str) -> None:
    status = lifecycle.apply_report(container("running"), report).status
    assert (status.exit_code, status.reason) == (code, reason)


def test_a_lost_container_is_permanently_exited_with_255() -> None:
    lost = lifecycle.mark_lost(lifecycle.apply_report(container(), RUNNING), 9)
    assert (lost.status.exit_code, lost.status.reason, lost.status.finished_at) == (255, "Unknown", 9)
    assert lifecycle.apply_report(container(), lifecycle.report_of(lost)).status == lost.status
    assert lifecycle.mark_lost(container(), 9) == container()


def test_each_state_allows_only_its_own_operations() -> None:
    lifecycle.require_created(container())
    lifecycle.require_running(container("running"))
    for check, state in ((lifecycle.require_created, "running"), (lifecycle.require_running, "exited")):
        with pytest.raises(WrongState, match=state.upper()):
            check(container(state))


def test_records_round_trip() -> None:
    sandbox = SandboxRecord("s", b"\0\xff", "", 1, True, False, ("10.0.0.1",))
    assert decode_sandbox(encode(sandbox)) == sandbox
    assert decode_container(encode(container())) == container()
    assert decode_container(encode(container("running"))).status == Status()  # stored in the supervisor's file


# --- users

PASSWD = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:\n1000:x:0:0::/root:\n99999999999:x:0:0::/root:\n"
GROUP = "root:x:0:\nweb:x:34:\nlogs:x:40:web,other\n1000:x:0:\n"


@pytest.mark.parametrize(
    ("requested", "expected"),
    [
        (UserRequest(), User(0, 0, (0,), "/root")),
        (UserRequest("web"), User(33, 34, (34, 40), "/srv")),
        (UserRequest("33"), User(33, 34, (34, 40), "/srv")),
        (UserRequest("33", "logs"), User(33, 40, (40,), "/srv")),
        (UserRequest("4242"), User(4242, 0, (0,), "/")),
        (UserRequest("4242", "5"), User(4242, 5, (5,), "/")),
        (UserRequest("1000"), User(1000, 0, (0,), "/")),  # a number is never a name, as the image chooses its names
        (UserRequest("web", "1000"), User(33, 1000, (1000, 40), "/srv")),
        (UserRequest("web", groups=(7, 40)), User(33, 34, (34, 40, 7), "/srv")),
        (UserRequest("web", groups=(7,), merge=False), User(33, 34, (34, 7), "/srv")),
    ],
)
def test_users(requested: UserRequest, expected: User) -> None:
    assert resolve(requested, PASSWD, GROUP) == expected


@pytest.mark.parametrize(
    "requested", [UserRequest("nobody"), UserRequest("0", "nogroup"), UserRequest("-1"), UserRequest("99999999999")]
)
def test_unknown_users(requested: UserRequest) -> None:
    with pytest.raises(InvalidConfig):
        resolve(requested, PASSWD, GROUP)


def test_layers_hide_one_another(tmp_path: Path) -> None:
    top = tmp_path / "top"
    bottom = tmp_path / "bottom"
    for layer in (top, bottom):
        (layer / "etc").mkdir(parents=True)
    (bottom / "etc" / "passwd").write_text("below")
    assert read_from_layers([top, bottom], "etc/passwd") == "below"
    (top / "etc" / "passwd").symlink_to("/real")  # stays inside the layer
    (top / "real").write_text("above")
    assert read_from_layers([top, bottom], "etc/passwd") == "above"
    assert read_from_layers([top, bottom], "etc/shadow") == ""


def test_links_resolve_across_layers_but_not_outside_them(tmp_path: Path) -> None:
    top = tmp_path / "top"
    bottom = tmp_path / "bottom"
    (top / "usr/lib").mkdir(parents=True)
    (top / "usr/lib/new").write_text("new")
    (top / "a").mkdir()
    (top / "passwd").symlink_to("a/../../../etc/real")
    (bottom / "etc").mkdir(parents=True)
    (bottom / "etc/real").write_text("real")
    (bottom / "lib").symlink_to("usr/lib")
    (bottom / "loop").symlink_to("loop")
    (bottom / "a").symlink_to(tmp_path)  # hidden by the directory above it
    (bottom / "out").symlink_to(tmp_path / "node")
    (tmp_path / "node").write_text("the node's")
    contents = {name: read_from_layers([top, bottom], name) for name in ("lib/new", "passwd", "loop", "a/node", "out")}
    assert contents == {"lib/new": "new", "passwd": "real", "loop": "", "a/node": "", "out": ""}


def test_the_configs_user_overrides_the_images() -> None:
    image = ImageConfig(user="web:logs")
    config = cri.ContainerConfig()
    assert spec.requested_user(config, image) == UserRequest("web", "logs")
    config.linux.security_context.run_as_user.value = 5
    assert spec.requested_user(config, image) == UserRequest("5")
    config.linux.security_context.supplemental_groups_policy = cri.Strict
    assert not spec.requested_user(config, image).merge


# --- commands, environment and resources


@pytest.mark.parametrize(
    ("command", "args", "expected"),
    [
        ([], [], ["entry", "cmd"]),
        (["mine"], [], ["mine"]),
        ([], ["a"], ["entry", "a"]),
        (["mine"], ["a"], ["mine", "a"]),
    ],
)
def test_commands(command: list[str], args: list[str], expected: list[str]) -> None:
    image = ImageConfig(entrypoint=("entry",), cmd=("cmd",))
    assert spec.command_of(cri.ContainerConfig(command=command, args=args), image) == expected


def test_a_container_without_a_command_is_refused() -> None:
    with pytest.raises(InvalidConfig):
        spec.command_of(cri.ContainerConfig(), ImageConfig())


def test_the_configs_environment_overrides_the_images() -> None:
    config = cri.ContainerConfig(envs=[cri.KeyValue(key="A", value=b"3"), cri.KeyValue(key="B", value=b"\xff")])
    variables = spec.environment(config, ImageConfig(env=("A=1", "PATH=/x")), User(0, 0, (0,), "/root"), "host")
    assert variables == ["PATH=/x", "HOSTNAME=host", "HOME=/root", "A=3", "B=\udcff"]


def test_merged_resources() -> None:
    old = cri.LinuxContainerResources(memory_limit_in_bytes=5, cpu_quota=7, unified={"a": "1"})
    change = cri.LinuxContainerResources(cpu_quota=8, unified={"b": "2"})
    merged = spec.merged_resources(old, change)
    assert (merged.memory_limit_in_bytes, merged.cpu_quota, dict(merged.unified)) == (5, 8, {"b": "2"})


def test_permissions_apply_to_one_device_or_to_all_devices_in_a_directory() -> None:
    config = cri.ContainerConfig()
    for path, permissions in (("/dev/sda1", "rwm"), ("/dev/sda10", "r"), ("/dev/snd/", "rw")):
        config.devices.add(host_path=path, container_path=path, permissions=permissions)
    nodes = [(name, "b", 8, number, 0, 0, 0) for number, name in enumerate(("sda1", "sda10", "snd/timer"))]
    rules = spec.device_rules(config, cri.PodSandboxConfig(), nodes)
    assert rules and [rule.access for rule in rules[-3:]] == ["rwm", "r", "rw"]


# --- capabilities, signals, files


def test_capability_sets() -> None:
    both = capabilities.effective(["ALL"], ["CAP_SYS_ADMIN"], "f")
    assert both == capabilities.ALL - {"SYS_ADMIN"}
    assert capabilities.effective(["chown"], ["ALL"], "f") == {"CHOWN"}
    assert capabilities.effective([], [], "f") == capabilities.DEFAULT
    assert capabilities.mask({"CHOWN", "KILL"}) == 0b100001
    with pytest.raises(InvalidConfig, match=r"f\.add_capabilities"):
        capabilities.effective(["NOPE"], [], "f")


@pytest.mark.parametrize(
    ("name", "number"),
    [("SIGTERM", 15), ("term", 15), ("9", 9), ("SIGRTMIN+3", signal.SIGRTMIN + 3), ("RTMAX-1", signal.SIGRTMAX - 1)],
)
def test_signal_names(name: str, number: int) -> None:
    assert signals.number_of(name) == number


@pytest.mark.parametrize("name", ["SIGRTMIN+99", "RTMAX-55", "RTMAX-99", "²", "RTMIN+²"])
def test_a_signal_that_does_not_exist_is_refused(name: str) -> None:
    with pytest.raises(InvalidConfig):
        signals.number_of(name)
    assert signals.effective(0, name) == signal.SIGTERM


def test_every_cri_signal_round_trips() -> None:
    for value in cri.Signal.values():
        number = signals.from_cri(value)
        assert value == cri.SIGNAL_RUNTIME_DEFAULT or signals.from_cri(signals.to_cri(number)) == number
    with pytest.raises(InvalidConfig):
        signals.number_of("SIGNONSENSE")
    assert signals.effective(0, "SIGNONSENSE") == signals.effective(0, "") == signal.SIGTERM
    assert signals.effective(cri.SIGNAL_SIGUSR1, "SIGINT") == signal.SIGUSR1


def test_files() -> None:
    dns = cri.DNSConfig(servers=["1.1.1.1", "8.8.8.8"], searches=["a", "b"], options=["ndots:5"])
    assert files.resolv_conf(dns) == "search a b\nnameserver 1.1.1.1\nnameserver 8.8.8.8\noptions ndots:5\n"
    assert files.hosts(["10.0.0.1"], "web").endswith("10.0.0.1\tweb\n")


def test_output_is_truncated_to_fit_in_a_response() -> None:
    big = b"x" * (16 << 20)
    assert [len(part) for part in truncate_output(big, b"err")] == [RESPONSE_MAX - 3, 3]
    assert [len(part) for part in truncate_output(big, big)] == [RESPONSE_MAX // 2, RESPONSE_MAX // 2]
    assert truncate_output(b"o", b"e") == (b"o", b"e")


# --- validation


def sandbox_config(**linux: object) -> cri.PodSandboxConfig:
    metadata = cri.PodSandboxMetadata(name="n", namespace="ns", uid="u")
    return cri.PodSandboxConfig(metadata=metadata, linux=linux)


@pytest.mark.parametrize(
    ("sysctl", "options", "fine"),
    [
        ("net.ipv4.ip_forward", {}, True),
        ("net/ipv4/ip_forward", {}, True),
        ("kernel.shmmax", {}, True),
        ("kernel.panic", {}, False),
        ("net.ipv4.ip_forward", {"network": cri.NODE}, False),
        ("kernel.shmmax", {"ipc": cri.NODE}, False),
        ("net.../../kernel/panic", {}, False),
        ("net", {}, False),
    ],
)
def test_sysctls(sysctl: str, options: dict, fine: bool) -> None:
    config = sandbox_config(sysctls={sysctl: "1"}, security_context={"namespace_options": options})
    if fine:
        validate_sandbox(config, "", ("",))
    else:
        with pytest.raises(InvalidConfig, match="sysctls"):
            validate_sandbox(config, "", ("",))


@pytest.mark.parametrize("mode", [cri.POD, cri.CONTAINER, cri.TARGET])
def test_user_namespaces_are_refused_clearly(mode: int) -> None:
    config = sandbox_config(security_context={"namespace_options": {"userns_options": {"mode": mode}}})
    with pytest.raises(InvalidConfig, match="userns_options"):
        validate_sandbox(config, "", ("",))


def test_a_cgroup_parent_cannot_escape_the_hierarchy() -> None:
    validate_sandbox(sandbox_config(cgroup_parent="/kubepods/burstable/pod..1"), "", ("",))
    with pytest.raises(InvalidConfig, match="cgroup_parent"):
        validate_sandbox(sandbox_config(cgroup_parent="/../../tmp"), "", ("",))


def test_containers_are_validated() -> None:
    good = cri.ContainerConfig(metadata={"name": "c"}, image={"image": "i"})
    validate_container(good)
    for change in (
        {"metadata": {"name": ""}},
        {"image": {"image": ""}},
        {"linux": {"security_context": {"run_as_group": {"value": 1}}}},
        {"mounts": [{"container_path": "/x", "host_path": "/no/such/path"}]},
        {"mounts": [{"container_path": "", "host_path": "/"}]},
        {"log_path": "../x"},
        {"linux": {"security_context": {"namespace_options": {"pid": cri.TARGET}}}},
    ):
        bad = cri.ContainerConfig(metadata={"name": "c"}, image={"image": "i"})
        for name in change:
            bad.ClearField(name)  # type: ignore[arg-type]
        bad.MergeFrom(cri.ContainerConfig(**change))  # type: ignore[arg-type]
        with pytest.raises(InvalidConfig):
            validate_container(bad)


SECURITY = "config.linux.security_context"


@pytest.mark.parametrize(
    ("field", "change"),
    [
        ("config.stop_signal", {"stop_signal": 999}),
        ("config.envs[0]", {"envs": [{"key": "A", "value": b"half\0rest"}]}),
        ("config.mounts[0].container_path", {"mounts": [{"container_path": "/./", "host_path": "/tmp"}]}),
        ("config.mounts[0].propagation", {"mounts": [{"container_path": "/x", "host_path": "/", "propagation": 9}]}),
        ("config.devices[0].permissions", {"devices": [{"host_path": "/dev/null", "permissions": "x"}]}),
        ("config.linux.resources.oom_score_adj", {"linux": {"resources": {"oom_score_adj": 5000}}}),
        (f"{SECURITY}.run_as_user", {"linux": {"security_context": {"run_as_user": {"value": -1}}}}),
        (f"{SECURITY}.supplemental_groups", {"linux": {"security_context": {"supplemental_groups": [-1]}}}),
        (f"{SECURITY}.namespace_options.pid", {"linux": {"security_context": {"namespace_options": {"pid": 9}}}}),
    ],
)
def test_an_invalid_container_config_is_refused_by_field(field: str, change: dict) -> None:
    config = cri.ContainerConfig(metadata={"name": "c"}, image={"image": "i"}, **change)
    with pytest.raises(InvalidConfig) as refused:
        validate_container(config)
    assert refused.value.field == field


@pytest.mark.parametrize(
    ("field", "change"),
    [
        ("config.hostname", {"hostname": "é" * 33}),  # in bytes
        ("config.hostname", {"hostname": "web\n192.0.2.1 bank"}),
        ("config.dns_config.servers[0]", {"dns_config": {"servers": ["192.0.2.1\noptions rotate"]}}),
        ("config.dns_config.searches[0]", {"dns_config": {"searches": ["a\rb"]}}),
        ("config.dns_config.options[1]", {"dns_config": {"options": ["rotate", "a\nnameserver 192.0.2.1"]}}),
        ("config.port_mappings[0].protocol", {"port_mappings": [{"protocol": 9}]}),
        ("config.port_mappings[0].host_port", {"port_mappings": [{"host_port": 99999, "container_port": 80}]}),
        ("config.port_mappings[0].container_port", {"port_mappings": [{"host_port": 80}]}),
    ],
)
def test_an_invalid_sandbox_config_is_refused_by_field(field: str, change: dict) -> None:
    config = sandbox_config()
    config.MergeFrom(cri.PodSandboxConfig(**change))
    with pytest.raises(InvalidConfig) as refused:
        validate_sandbox(config, "", ("",))
    assert refused.value.field == field


def test_an_exec_accepts_options_beyond_cri() -> None:
    text = '{"user": "a:b", "cwd": "/x", "env": ["A=1"]}'
    assert extensions.exec_options([("other", "x"), (extensions.EXEC, text)]) == ExecOptions("a:b", "/x", ("A=1",))
    assert extensions.exec_options([]) == ExecOptions()
    switches = [(extensions.EXEC, '{"privileged": true, "stays": true}')]
    assert extensions.exec_options(switches) == ExecOptions(privileged=True, stays=True)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "1",
        '{"cwd": "x"}',
        '{"env": ["A"]}',
        '{"user": 1}',
        '{"root": "yes"}',
        '{"env": 1}',
        '{"env_words": "1"}',
        '{"user": "a\\u0000"}',
    ],
)
def test_an_invalid_exec_option_is_refused(text: str) -> None:
    with pytest.raises(InvalidConfig, match=extensions.EXEC):
        extensions.exec_options([(extensions.EXEC, text)])


@pytest.mark.parametrize(
    "text", ["nofile", "nofile=1", "fast=1:2", "nofile=a:b", "nofile=--1:2", "nofile=3:2", "nofile=-1:2"]
)
def test_an_invalid_ulimit_is_refused(text: str) -> None:
    with pytest.raises(InvalidConfig, match=extensions.ULIMITS):
        extensions.rlimits({extensions.ULIMITS: text})


def test_networks_beyond_cri_need_a_pod_of_their_own() -> None:
    config = cri.PodSandboxConfig(annotations={extensions.NETWORK: "none"})
    assert extensions.requested_network(config) == "none"
    config.port_mappings.add(container_port=80, host_port=80)
    with pytest.raises(InvalidConfig, match="port_mappings"):
        extensions.requested_network(config)
    node = cri.PodSandboxConfig(annotations={extensions.NETWORK: "none"})
    node.linux.security_context.namespace_options.network = cri.NODE
    with pytest.raises(InvalidConfig, match="network of its own"):
        extensions.requested_network(node)


def test_a_limit_that_the_kernel_refuses_names_its_field_and_other_errors_are_unchanged() -> None:
    refused = CgroupError(errno.EINVAL, 'cannot write "4000"', "/sys/fs/cgroup/cpuset/a/cpuset.cpus")
    refusal = spec.limit_error(refused)
    assert isinstance(refusal, InvalidConfig) and refusal.field == "config.linux.resources.cpuset_cpus"
    absent = CgroupError(errno.ENOENT, 'cannot write "1"', "/sys/fs/cgroup/a/hugetlb.7MB.max")
    with pytest.raises(InvalidConfig, match=r"hugepage_limits: .*7MB"):
        raise spec.limit_error(absent)
    for other in (
        CgroupError(errno.ENOSPC, "full", refused.filename),
        CgroupError(errno.EINVAL, "no", "/a/cgroup.kill"),
    ):
        assert spec.limit_error(other) is other


def test_a_pod_without_dns_config_gets_nameservers_that_it_can_reach(monkeypatch: pytest.MonkeyPatch) -> None:
    node = "nameserver 127.0.0.53\n"
    behind = "nameserver 192.0.2.1\n"
    monkeypatch.setattr(resolver, "read", lambda path=resolver.NODE: node if path == resolver.NODE else behind)
    assert files.node_resolv_conf(host_network=True) == node
    assert files.node_resolv_conf(host_network=False) == behind


def test_a_label_that_selinux_would_enforce_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("knarr.cri_runtime.pod.validate.SELINUX_MODE", str(tmp_path / "enforce"))
    config = cri.ContainerConfig(metadata={"name": "c"}, image={"image": "i"})
    config.linux.security_context.selinux_options.level = "s0:c1"
    validate_container(config)
    (tmp_path / "enforce").touch()
    with pytest.raises(InvalidConfig, match="SELinux labels are not supported"):
        validate_container(config)
    config.linux.security_context.selinux_options.type = "spc_t"
    validate_container(config)
