"""The pure parts of the engine's containers."""

import json
import random

import pytest

from knarr.cri_runtime.engine.errors import BadRequest, Conflict
from knarr.cri_runtime.engine.model import legacy_format, names, record, restarts, settings, translate
from knarr.cri_runtime.engine.model.docker_types import Config
from knarr.cri_runtime.engine.model.mounts import requested_mounts
from knarr.cri_runtime.engine.model.platforms import matches_platform
from knarr.cri_runtime.engine.model.record import Container, Mount, Port, State
from knarr.formats.go_json import conform, decode

IMAGE = {"Entrypoint": ["entry"], "Cmd": ["cmd"], "Env": ["A=image", "B=image"], "Labels": {"from": "image"}}
S = 10**9


def config_of(**fields):
    return decode(fields, Config)


def host_of(**fields):
    return settings.with_defaults(conform(fields, settings.HOST_CONFIG))


def container_of(directory, config=None, **host):
    return Container(
        "i" * 64, "web", 1, "sha256:1", config_of(Cmd="sh", **config or {}), host_of(**host), {}, [], directory
    )


@pytest.mark.parametrize(
    ("given", "command"),
    [
        ({}, (["entry"], ["cmd"])),
        ({"Cmd": ["own"]}, (["entry"], ["own"])),
        ({"Entrypoint": ["own"]}, (["own"], None)),
        ({"Entrypoint": [""], "Cmd": ["own"]}, (None, ["own"])),
        ({"Entrypoint": []}, ([], ["cmd"])),
    ],
)
def test_the_command_comes_from_request_and_image_as_in_docker(given, command):
    config = settings.merge_image_config(config_of(**given), IMAGE, "id")
    assert (config["Entrypoint"], config["Cmd"]) == command


def test_a_container_without_a_command_is_refused():
    with pytest.raises(BadRequest, match="no command specified"):
        settings.merge_image_config(config_of(Entrypoint=[""]), IMAGE, "id")


def test_variables_labels_and_health_checks_are_merged_with_the_images():
    image = {**IMAGE, "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5 * S}}
    config = settings.merge_image_config(
        config_of(Env=["A=own"], Labels={"x": "y"}, Healthcheck={"Interval": S}), image, "id"
    )
    assert (config["Env"], config["Labels"]) == (["A=own", "B=image"], {"from": "image", "x": "y"})
    assert (config["Healthcheck"]["Test"], config["Healthcheck"]["Interval"]) == (["CMD", "true"], S)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"Memory": 1000}, "Minimum memory limit"),
        ({"Memory": 1 << 30, "MemorySwap": 1 << 20}, "larger than memory limit"),
        ({"NanoCpus": S, "CpuQuota": 1000}, "Conflicting options"),
        ({"AutoRemove": True, "RestartPolicy": {"Name": "always"}}, "AutoRemove"),
        ({"RestartPolicy": {"Name": "always", "MaximumRetryCount": 1}}, "only be used with 'on-failure'"),
        ({"RestartPolicy": {"Name": "often"}}, "unknown policy 'often'"),
        ({"PortBindings": {"80/icmp": []}}, "invalid port specification"),
        ({"LogConfig": {"Type": "syslog"}}, "no log driver named 'syslog'"),
        ({"LogConfig": {"Config": {"max-size": "big"}}}, "max-size=big"),
        ({"SecurityOpt": ["seccomp={"]}, "Decoding seccomp profile failed"),
        ({"SecurityOpt": ["seccomp"]}, "invalid --security-opt"),
        ({"SecurityOpt": ["no-new-privileges=yes"]}, "invalid --security-opt"),
        ({"SecurityOpt": ["systempaths=masked"]}, "invalid --security-opt"),
        ({"CpuPeriod": 999}, "CPU cfs period"),
        ({"CpusetCpus": " "}, "Invalid value   for cpuset cpus"),
        ({"CpusetMems": "9" * 5000}, "for cpuset mems"),
        ({"MemoryReservation": 1 << 20}, "Minimum memory reservation"),
        ({"DeviceCgroupRules": ["c 1:3 r,a *:* rwm"]}, "invalid device cgroup rule format"),
        ({"Isolation": "hyperv"}, "invalid isolation"),
        ({"LogConfig": {"Config": {"compress": "true"}}}, "compress cannot be true"),
        ({"LogConfig": {"Type": "local", "Config": {"labels": "a"}}}, "unknown log opt 'labels'"),
        ({"UTSMode": "other"}, "invalid UTS mode"),
        ({"UTSMode": "container:a"}, "invalid UTS mode"),
    ],
)
def test_an_invalid_host_config_is_refused(fields, words):
    with pytest.raises(BadRequest, match=words):
        settings.check_host(host_of(**fields))


def test_the_default_swap_limit_fits_into_64_bits():
    assert host_of(Memory=2**63 - 1)["MemorySwap"] == 2**63 - 1


@pytest.mark.parametrize(("text", "expected"), [("a", [True, False]), ("a:rw", [True, False]), ("a:ro", [True, True])])
def test_a_read_only_mount_of_another_container_stays_read_only(tmp_path, text, expected):
    other = container_of(tmp_path)
    other.mounts = [Mount("bind", "/a", "/keys", readonly=True), Mount("bind", "/b", "/data")]
    requested = requested_mounts(config_of(), host_of(VolumesFrom=[text]), lambda name: other)
    assert [request.mount.readonly for request in requested] == expected


def test_own_mounts_come_before_those_of_other_containers_and_of_the_image(tmp_path):
    other = container_of(tmp_path)
    other.mounts = [Mount("volume", "/a", "/v/theirs", name="theirs"), Mount("volume", "/b", "/v/b", name="b")]
    host = host_of(Binds=["own:/a/:ro"], Tmpfs={"/t": "size=1m"}, VolumesFrom=["other:ro"])
    requested = requested_mounts(config_of(Volumes={"/b": {}, "/c": {}}), host, lambda name: other)
    assert [(request.mount.target, request.mount.name, request.mount.readonly) for request in requested] == [
        ("/a", "own", True),
        ("/t", "", False),
        ("/b", "b", True),
        ("/c", "", False),
    ]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"Binds": ["/a:/x", "b:/x/"]}, "Duplicate mount point: /x"),
        ({"Binds": ["/a:x"]}, "must be absolute"),
        ({"Binds": ["/a:/.."]}, "can't be '/'"),
        ({"Binds": ["/a:/x:rx"]}, "invalid mode: rx"),
        ({"Binds": ["/a:/x:ro,rw"]}, "invalid mode: ro,rw"),
        ({"Binds": ["a:/x:rshared"]}, "invalid volume specification"),
        ({"Mounts": [{"Type": "volume", "Target": "/x", "ReadOnly": True}]}, "must not set ReadOnly"),
        ({"Mounts": [{"Type": "tmpfs", "Source": "a", "Target": "/x"}]}, "Source must not be specified"),
        ({"Tmpfs": {"/x": "huge"}}, "Invalid tmpfs option"),
        ({"Mounts": [{"Type": "bind", "Source": "/no/such", "Target": "/x"}]}, "source path does not exist"),
        ({"Mounts": [{"Type": "volume", "Target": "/x", "VolumeOptions": {"Subpath": "a/../.."}}]}, "subpath"),
        ({"Mounts": [{"Type": "volume", "Target": "/x", "BindOptions": {}}]}, "BindOptions must not"),
    ],
)
def test_an_invalid_mount_is_refused(fields, words):
    with pytest.raises(BadRequest, match=words):
        requested_mounts(config_of(), host_of(**fields), None)


@pytest.mark.parametrize(
    ("request_", "devices"),
    [
        ({"Count": -1}, ["nvidia.com/gpu=all"]),
        ({"Driver": "nvidia", "Count": 2}, ["nvidia.com/gpu=0", "nvidia.com/gpu=1"]),
        ({"Driver": "cdi", "DeviceIDs": ["example.org/card=a"]}, ["example.org/card=a"]),
    ],
)
def test_gpus_are_cdi_devices(request_, devices):
    assert translate.cdi_names(host_of(DeviceRequests=[request_])["DeviceRequests"][0]) == devices


def test_a_label_cannot_make_a_container_pass_for_a_kubelets_pod(tmp_path):
    container = container_of(tmp_path, {"Labels": {"io.kubernetes.pod.uid": "1", "a": "b"}})
    labels = translate.sandbox_config(container, 0, translate.SandboxConnections()).labels
    assert labels["a"] == "b" and "io.kubernetes.pod.uid" not in labels


@pytest.mark.parametrize(
    ("policy", "state", "at"),
    [
        ("no", {"exit_code": 1}, None),
        ("always", {}, 101 * S + S // 10),
        ("always", {"delay_ms": 400}, 101 * S + 8 * S // 10),
        ("always", {"delay_ms": 60_000}, 161 * S),
        ("always", {"delay_ms": 400, "started_at": 60 * S}, 101 * S + S // 10),
        ("always", {"stopped_at": 101 * S}, None),
        ("always", {"finished_at": 0}, None),
        ("on-failure", {}, None),
        ("on-failure", {"exit_code": 1, "restarts": 1}, 101 * S + S // 10),
        ("on-failure", {"exit_code": 1, "restarts": 2}, None),
        ("always", {"finished_at": 9 * S, "stopped_at": 9 * S}, 0),
        ("always", {"finished_at": 9 * S, "stopped_at": restarts.NEVER}, None),
        ("unless-stopped", {"finished_at": 9 * S, "stopped_at": 9 * S}, None),
        ("unless-stopped", {"finished_at": 9 * S}, 0),
    ],
)
def test_restart_policies_with_a_runtime_that_started_at_second_50(policy, state, at):
    state = State(**{"started_at": 100 * S, "finished_at": 101 * S, **state})
    assert restarts.next_start({"Name": policy, "MaximumRetryCount": 2}, state, 50 * S) == at


def test_names_are_checked_and_random_ones_are_free():
    with pytest.raises(Conflict, match='"/web" is already in use by container "1"'):
        names.check_name("web", {"web": "1"})
    with pytest.raises(BadRequest):
        names.check_name("../web", {})
    first = names.random_name((), random.Random(1))
    assert names.random_name({first}, random.Random(1))[:-1] == first


def test_a_record_is_read_from_its_annotation_until_its_settings_change(tmp_path):
    container = container_of(tmp_path)
    container.mounts, container.state = [Mount("bind", "/a", "/b")], State("exited", ports=[Port(80, 8080)])
    annotation = json.loads(container.encode())
    container.save_state()
    read = record.read(annotation, tmp_path)
    assert (read.encode(), read.state) == (container.encode(), container.state)
    container.name = "renamed"
    container.save_settings()
    (tmp_path / record.STATE).write_text("")
    read = record.read(annotation, tmp_path)
    assert (read.name, read.state) == ("renamed", State())


def test_a_container_in_the_legacy_format_is_converted_with_its_later_changes(tmp_path):
    old = {
        **{"id": "i" * 64, "name": "first", "image": "web:1", "image_id": "sha256:1", "created_ns": 5},  # noqa: PIE800
        **{"entrypoint": [], "command": ["sh"], "restart": "always", "stop_timeout_s": 0},  # noqa: PIE800
        "ports": [{"container_port": 80, "host_port": 8080, "host_ip": "", "protocol": "tcp"}],
        "mounts": [{"kind": "volume", "target": "/data/", "source": "/v/d/_data", "name": "d", "is_kept": True}],
        "stop_signal": "SIGRTMINPLUS3",
        "ulimits": {"nofile": [1, 2]},
    }
    for name, text in {"name": "second", "changes": '{"restart": "on-failure:3"}', "restarts": "2 400"}.items():
        (tmp_path / name).write_text(text)
    legacy_format.convert(old, IMAGE, tmp_path)
    container = record.read(old, tmp_path)
    assert (container.name, container.command, container.config["StopTimeout"]) == ("second", ["sh"], 0)
    assert container.host["RestartPolicy"] == {"Name": "on-failure", "MaximumRetryCount": 3}
    assert container.host["PortBindings"] == {"80/tcp": [{"HostIp": "", "HostPort": "8080"}]}
    assert container.mounts == [Mount("volume", "/data", "/v/d/_data", name="d", is_kept=True)]
    assert container.state == State(restarts=2, delay_ms=400, ports=[Port(80, 8080)])
    config = translate.container_config(container, 1, translate.SandboxConnections(), [], [])
    assert config.annotations["dev.knarr/ulimits"] == "nofile=1:2" and config.stop_signal


def test_a_relative_volume_of_an_image_is_below_the_root():
    mounts = requested_mounts(config_of(Volumes={"data": {}, "./data/": {}}), host_of(), None)
    assert [request.mount.target for request in mounts] == ["/data"]


@pytest.mark.parametrize(
    ("image", "matching", "others"),
    [
        ("arm64/v8", ["arm64", "aarch64", "linux/arm64/8", "linux/arm64/v8.2", "linux/aarch64/v9"], ["linux/arm/v8"]),
        ("arm64/v8.2", ["linux/arm64", "linux/arm64/8.2"], ["linux/arm64/v8"]),
        ("arm/v7", ["linux/arm", "linux/arm/7", "linux/arm/v8"], ["linux/arm/v6", "linux/arm64"]),
        ("amd64/", ["", "linux", "linux/x86_64", "Linux/AMD64", "linux/amd64/v2"], ["s390x", "windows/amd64"]),
    ],
)
def test_a_container_accepts_the_image_that_a_pull_selects_for_its_platform(image, matching, others):
    architecture, variant = image.split("/")
    document = {"os": "linux", "architecture": architecture, "variant": variant}
    assert [platform for platform in matching + others if matches_platform(document, platform)] == matching
