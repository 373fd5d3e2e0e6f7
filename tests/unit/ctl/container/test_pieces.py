"""The pure parts: flags, what they are in CRI's words, names, templates, detach keys, tables, layers."""

import os
import random
import stat
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from cri_runtime.pod import extensions
from ctl.connecting.context import Context
from ctl.container import flags
from ctl.container.changes import changes, visible
from ctl.container.containers import Attempt, Container, choose, code_of_failed_start
from ctl.container.copy import split
from ctl.container.create import mismatch, named, spec_of, with_others
from ctl.container.errors import DaemonError
from ctl.container.group import container
from ctl.container.hosts import hosts_text
from ctl.container.inspect import host_config
from ctl.container.names import ADJECTIVES, PEOPLE, is_name, random_name
from ctl.container.node import tmpfs_data
from ctl.container.session import DetachKeys
from ctl.container.spec import (
    Mount,
    Port,
    Spec,
    beyond_cri,
    command_line,
    container_config,
    decode,
    encode,
    is_ours,
    sandbox_config,
)
from ctl.container.state import ports_text
from ctl.errors import CtlError, report
from ctl.main import run
from ctl.parsing.words import UsageError, read
from ctl.printing import template, zero
from ctl.printing.rows import table
from protos.cri import runtime_pb2 as cri

VOLUMES = Path("/volumes")


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("8080:80", [Port(80, 8080)]),
        ("80", [Port(80)]),
        ("127.0.0.1:8080:80/udp", [Port(80, 8080, "127.0.0.1", "udp")]),
        ("127.0.0.1::80", [Port(80, 0, "127.0.0.1")]),
        ("8000-8001:80-81", [Port(80, 8000), Port(81, 8001)]),
    ],
)
def test_ports(text: str, ports: list[Port]) -> None:
    assert flags.parse_ports([text]) == ports


@pytest.mark.parametrize("text", ["x", "80:", "8080:80/ip", "1-2:3-5", "70000", "2-1", "[::1]:80:80", "web:80:80", ""])
def test_an_invalid_port_is_refused(text: str) -> None:
    with pytest.raises(CtlError, match="invalid publish spec"):
        flags.parse_ports([text])


def test_sizes_and_cpus() -> None:
    assert flags.parse_memory("512m") == 512 << 20
    assert flags.parse_memory("1.5g") == 3 << 29
    assert flags.parse_memory("") == 0
    assert [flags.parse_swap(text, 8 << 20) for text in ("", "-1", "9m")] == [16 << 20, -1, 9 << 20]
    assert flags.parse_cpus("1.5") == 1_500_000_000
    for parse, text in (
        (flags.parse_memory, "1m"),
        (flags.parse_memory, "lots"),
        (flags.parse_cpus, "-1"),
        (flags.parse_cpus, "x"),
    ):
        with pytest.raises(CtlError):
            parse(text)


def test_environment(tmp_path: Path) -> None:
    (tmp_path / "env").write_text("# no\n\nA=file\nB=b=c\n")
    assert flags.parse_env(["A=flag", "HERE", "GONE"], [tmp_path / "env"], {"HERE": "1"}) == [
        "A=flag",
        "B=b=c",
        "HERE=1",
    ]
    with pytest.raises(CtlError):
        flags.parse_env(["=x"], [])


@pytest.mark.parametrize(
    ("text", "mount"),
    [
        ("/a:/b", Mount("bind", "/b", "/a")),
        ("/a:/b:ro,rslave", Mount("bind", "/b", "/a", True, propagation="rslave")),
        ("data:/b", Mount("volume", "/b", "/volumes/data/_data", name="data", is_kept=True)),
        ("/b", Mount("volume", "/b")),
    ],
)
def test_volumes(text: str, mount: Mount) -> None:
    assert flags.parse_volume(text, VOLUMES) == mount


@pytest.mark.parametrize("text", ["/a:b", "/a:/b:bad", "/a:/", "a b:/c", "a:/b:ro:x", ":/b"])
def test_an_invalid_volume_is_refused(text: str) -> None:
    with pytest.raises(CtlError):
        flags.parse_volume(text, VOLUMES)


def test_mounts(tmp_path: Path) -> None:
    assert flags.parse_mount(f"type=bind,src={tmp_path},dst=/d,ro", VOLUMES) == Mount("bind", "/d", str(tmp_path), True)
    assert flags.parse_mount("type=tmpfs,target=/t,tmpfs-size=1m", VOLUMES) == Mount("tmpfs", "/t", options="size=1m")
    for text in ("type=npipe,dst=/d", "type=bind,src=/no/such,dst=/d", "type=tmpfs", "type=tmpfs,dst=/d,color=red"):
        with pytest.raises(CtlError):
            flags.parse_mount(text, VOLUMES)
    assert tmpfs_data("size=1m,exec") == (["exec"], "size=1m,mode=1777")


def test_a_file_that_is_not_there_is_named_in_a_sentence() -> None:
    with pytest.raises(CtlError, match=r"--env-file /no/such: No such file or directory$"):
        flags.parse_env([], [Path("/no/such")])


def test_a_working_directory_is_absolute() -> None:
    assert flags.parse_workdir("/app") == "/app" and flags.parse_workdir("") == ""
    with pytest.raises(CtlError, match="'app' is invalid, it needs to be an absolute path"):
        flags.parse_workdir("app")


def test_signals_and_keys() -> None:
    assert [flags.parse_signal(text) for text in ("KILL", "sigterm", "2", "RTMIN+3")] == [9, 15, 2, 37]
    assert [flags.signal_name(number) for number in (15, 34, 37, 62, 64)] == [
        *("SIGTERM", "SIGRTMIN", "SIGRTMINPLUS3", "SIGRTMAXMINUS2", "SIGRTMAX")
    ]
    assert flags.parse_detach_keys("ctrl-p,ctrl-q,a") == b"\x10\x11a"
    with pytest.raises(CtlError):
        flags.parse_signal("NOPE")


def test_every_signal_has_a_name_in_cri() -> None:
    for number in [*range(1, 32), *range(34, 65)]:
        assert cri.Signal.Value(f"SIGNAL_{flags.signal_name(number)}")


@pytest.mark.parametrize("cut", range(1, 8))
def test_detach_keys_are_found_wherever_input_is_cut(cut: int) -> None:
    keys = DetachKeys(b"\x10\x11")
    data = b"a\x10b\x10\x10\x11rest"
    first, second = keys.feed(data[:cut]), (b"", False)
    if not first[1]:
        second = keys.feed(data[cut:])
    assert first[1] or second[1]
    assert first[0] + second[0] == b"a\x10b\x10"


def given(*words: str) -> dict[str, Any]:
    _, _, values = read(container, ["create", *words, "image"], Context)
    values.pop("image"), values.pop("words")
    return values


def test_fields_of_a_later_version_are_ignored() -> None:
    spec = spec_of("image", (), given("-p", "80:80", "--tmpfs", "/t"), VOLUMES)
    later = encode(spec).replace("{", '{"later": 1, ').replace(", }", "}")
    assert (decode(later).ports, decode(later).mounts[0].target) == (spec.ports, "/t")


def test_flags_become_a_spec_and_cri_messages() -> None:
    words = ("-m", "64m", "--cpus", "0.5", "-u", "7:8", "-e", "A=b", "--cap-drop", "ALL", "--read-only", "-p", "80:80")
    spec = spec_of("image", ("run", "me"), given(*words), VOLUMES)
    assert decode(encode(spec)) == spec
    config = container_config(replace(spec, id="ab" * 32, name="web"), 2, {})
    assert list(config.args) == ["run", "me"] and not config.command
    assert config.linux.resources.cpu_quota == 50_000 and config.linux.resources.memory_limit_in_bytes == 64 << 20
    security = config.linux.security_context
    assert (security.run_as_user.value, security.run_as_group.value, security.readonly_rootfs) == (7, 8, True)
    assert security.supplemental_groups_policy == cri.Strict
    assert security.seccomp.profile_type == cri.SecurityProfile.RuntimeDefault
    sandbox = sandbox_config(replace(spec, id="ab" * 32, name="web"), 2, "/logs")
    assert (sandbox.hostname, sandbox.metadata.attempt, sandbox.port_mappings[0].host_port) == ("ab" * 6, 2, 80)


@pytest.mark.parametrize(
    ("entrypoint", "words", "runs"),
    [
        (None, [], ["e", "c"]),
        (None, ["x"], ["e", "x"]),
        (["n"], [], ["n"]),
        (["n"], ["x"], ["n", "x"]),
        ([], ["x"], ["x"]),
    ],
)
def test_entrypoint_and_command(entrypoint: list[str] | None, words: list[str], runs: list[str]) -> None:
    spec = Spec(entrypoint=entrypoint, command=words)
    assert command_line(spec, {"Entrypoint": ["e"], "Cmd": ["c"]}) == runs
    config = container_config(spec, 0, {})
    if entrypoint is not None:  # else the runtime adds the image's
        assert [*config.command, *config.args] == runs


def test_usage_errors_of_run_exit_with_125() -> None:
    with pytest.raises(UsageError, match="No such option") as caught:
        run(["container", "run", "--nosuch"])
    assert report(caught.value) == 125


def test_names() -> None:
    assert len(set(ADJECTIVES)) == len(ADJECTIVES) and len(set(PEOPLE)) == len(PEOPLE)
    taken: set[str] = set()
    for _ in range(200):
        taken.add(random_name(taken, random.Random(1)))
    assert len(taken) == 200 and all(map(is_name, taken))
    assert not is_name("a") and not is_name("-x") and not is_name("a b")
    with pytest.raises(DaemonError, match='The container name "/web" is already in use by container "123"'):
        named(Spec(name="web"), {"web": "123"})


def test_choosing() -> None:
    both = [Container(Spec(id=id * 64, name=name), (Attempt(None),)) for id, name in (("a", "one"), ("b", "two"))]
    both.append(Container(Spec(id="a" * 63 + "b", name="three"), (Attempt(None),)))
    assert choose(both, "two").spec.name == choose(both, "/two").spec.name == choose(both, "bbb").spec.name == "two"
    with pytest.raises(DaemonError, match="No such container: nope"):
        choose(both, "nope")
    with pytest.raises(DaemonError, match="Multiple IDs"):
        choose(both, "aa")


def test_codes_of_programs_that_cannot_start() -> None:
    assert code_of_failed_start("cannot exec: no such program in $PATH: x") == 127
    assert code_of_failed_start("cannot exec: Permission denied: /etc") == 126
    assert code_of_failed_start("cannot mount: No space left on device") == 125


DOCUMENT = {
    "Name": "/web",
    "State": {"Running": True},
    "List": [{"A": 1}, {"A": 2}],
    "Map": {"b": "2", "a": "1"},
    "None": None,
}


@pytest.mark.parametrize(
    ("text", "out"),
    [
        ("{{.Name}}", "/web"),
        ("{{.State.Running}}", "true"),
        ("{{json .Map}}", '{"b":"2","a":"1"}'),
        ('{{index .Map "b"}}', "2"),
        ("{{range .List}}{{.A}},{{end}}", "1,2,"),
        ("{{range $k, $v := .Map}}{{$k}}={{$v}} {{end}}", "a=1 b=2 "),
        ("{{if .None}}yes{{else}}no{{end}}", "no"),
        ("{{if .State.Running}}up{{end}}", "up"),
        ("{{with .State}}{{.Running}}{{end}}", "true"),
        ("{{len .List}}\t{{upper .Name}}", "2\t/WEB"),
        ("{{(index .List 1).A}} {{(index (index .List 0) `A`)}}", "2 1"),
        ("{{if eq .Name `/db`}}db{{else if and .State.Running (gt (len .List) 1)}}up{{else}}down{{end}}", "up"),
        ('{{.Name | printf "%.3s"}} {{slice .Name 1 3}} {{slice .Name 2}}', "/we we eb"),
        ("{{(index .List 1}}", None),
        ("{{.Name}", None),
        ("{{.Name )}}", None),
        ("{{.Nope}}", None),
        ("{{range .List}}", None),
        ("{{nosuch .Name}}", None),
        ("{{range len .List}}{{.}}{{end}}", "01"),
        ("{{range .Name}}{{.}}{{end}}", None),
        ('{{.List | join " "}}', None),
        (r'{{index .Map "\d"}}', None),
    ],
)
def test_templates(text: str, out: str | None) -> None:
    if out is None:
        with pytest.raises(CtlError, match="template"):
            template.render(text, DOCUMENT)
    else:
        assert template.render(text, DOCUMENT) == out


def test_ports_and_tables() -> None:
    spec = Spec(ports=[Port(80, 8080), Port(53, 53, "127.0.0.1", "udp")], exposed=["80/tcp", "9/tcp"])
    assert ports_text(spec, True) == "0.0.0.0:8080->80/tcp, 127.0.0.1:53->53/udp, 9/tcp"
    assert ports_text(spec, False) == ""
    assert table([["A", "NAME"], ["long enough", "x"]]) == "A             NAME\nlong enough   x\n"
    assert split("web:/etc") == ("web", "/etc") and split("./a:b") == ("", "./a:b") and split("f") == ("", "f")


@pytest.mark.root
def test_changes_of_a_layer(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root for device nodes")
    lower, upper = tmp_path / "lower", tmp_path / "upper"
    for path in ("etc/old", "etc/gone", "dir/hidden", "dir/again"):
        (lower / path).parent.mkdir(parents=True, exist_ok=True)
        (lower / path).write_text("")
    for path in ("etc/old", "etc/new", "dir/again", "etc/hosts"):
        (upper / path).parent.mkdir(parents=True, exist_ok=True)
        (upper / path).write_text("")
    os.mknod(upper / "etc/gone", stat.S_IFCHR | 0o600, os.makedev(0, 0))
    os.setxattr(upper / "dir", "trusted.overlay.opaque", b"y")
    differences = list(changes(upper, [lower]))
    assert differences == [
        *(("C", "/dir"), ("D", "/dir/hidden"), ("A", "/dir/again")),
        *(("C", "/etc"), ("D", "/etc/gone"), ("A", "/etc/hosts"), ("A", "/etc/new"), ("C", "/etc/old")),
    ]
    assert ("A", "/etc/hosts") not in visible(differences, {"/etc/hosts"})
    assert visible([("C", "/etc"), ("A", "/etc/hosts")], {"/etc/hosts"}) == []


def test_directories_made_for_a_mount_are_no_change() -> None:
    differences = [
        ("A", "/deep"),
        ("A", "/deep/er"),
        ("A", "/deep/er/x"),
        ("C", "/srv"),
        ("A", "/srv/f"),
        ("A", "/srv/own"),
    ]
    assert visible(differences, {"/deep/er/x", "/srv/f"}) == [("C", "/srv"), ("A", "/srv/own")]
    assert visible([("C", "/a"), ("D", "/a/gone"), ("A", "/a/mnt")], {"/a/mnt"}) == [("C", "/a"), ("D", "/a/gone")]


@pytest.mark.parametrize(
    ("words", "limits"),
    [
        (["nofile=100:200", "core=0"], {"nofile": [100, 200], "core": [0, 0]}),
        (["memlock=-1"], {"memlock": [-1, -1]}),
        (["nproc=5:-1"], {"nproc": [5, -1]}),
    ],
)
def test_ulimits(words: list[str], limits: dict[str, list[int]]) -> None:
    assert flags.parse_ulimits(words) == limits


@pytest.mark.parametrize("text", ["nofile", "nofile=", "nofile=x", "nofile=3:2", "nofile=-1:2", "fast=1", "=1"])
def test_an_invalid_ulimit_is_refused(text: str) -> None:
    with pytest.raises(CtlError):
        flags.parse_ulimits([text])


def test_hosts() -> None:
    lines = flags.parse_hosts(["a:1.2.3.4", "b=::1", "c:[fe80::1]", "d:host-gateway"])
    assert lines == [["a", "1.2.3.4"], ["b", "::1"], ["c", "fe80::1"], ["d", "host-gateway"]]
    text = hosts_text("", "10.0.0.2", "me", lines, "10.0.0.1")
    assert text.splitlines()[2:] == ["10.0.0.2\tme", "1.2.3.4\ta", "::1\tb", "fe80::1\tc", "10.0.0.1\td"]
    assert hosts_text("mine\n", "10.0.0.2", "me", [], "").splitlines() == ["mine"]
    for bad in ("a", "a:", "a:x", ":1.2.3.4"):
        with pytest.raises(CtlError):
            flags.parse_hosts([bad])


def test_networks() -> None:
    assert [flags.parse_network(text) for text in ("default", "none", "container:a")] == [
        "bridge",
        "none",
        "container:a",
    ]
    for bad in ("mine", "container:"):
        with pytest.raises(CtlError, match="not found"):
            flags.parse_network(bad)
    for words in (("-p", "1:1"), ("-h", "me"), ("--add-host", "a:1.1.1.1"), ("--dns", "1.1.1.1")):
        with pytest.raises(CtlError, match="conflicting options"):
            spec_of("image", (), given("--network", "container:a", *words), VOLUMES)


def test_log_options() -> None:
    spec = spec_of("image", (), given("--log-opt", "max-size=10m", "--log-opt", "max-file=3"), VOLUMES)
    assert (spec.log_bytes_max, spec.log_files, beyond_cri(spec)) == (10 << 20, 3, ["--log-opt"])
    assert extensions.log_limits(container_config(spec, 0, {}).annotations) == [10 << 20, 3]
    assert host_config(spec)["LogConfig"]["Config"] == {"max-size": "10485760", "max-file": "3"}
    assert extensions.log_limits(container_config(spec_of("image", (), given(), VOLUMES), 0, {}).annotations) == []
    for text in ("max-size=0", "max-size=x", "max-file=0", "max-file=2", "tag=x"):
        with pytest.raises(CtlError, match=r"log.opt"):
            spec_of("image", (), given("--log-opt", text), VOLUMES)


def test_a_setting_without_a_field_in_cri_is_an_annotation_of_ours() -> None:
    words = ("--network", "none", "--ulimit", "nofile=1:2", "--init", "--pids-limit", "7", "-u", "me:staff")
    spec = spec_of("image", (), given(*words, "--shm-size", "1m", "--add-host", "a:1.1.1.1"), VOLUMES)
    assert decode(encode(spec)) == spec
    assert beyond_cri(spec) == ["--network", "--ulimit", "--init", "a group's name in --user"]
    assert beyond_cri(spec_of("image", (), given("-u", "1:2", "--network", "host"), VOLUMES)) == []
    assert sandbox_config(spec, 0, "").annotations[extensions.NETWORK] == "none"
    config = container_config(spec, 0, {"/dev/shm": "/here"}, "/hosts")
    assert config.annotations == {extensions.ULIMITS: "nofile=1:2", extensions.INIT: "true", extensions.LATE: "true"}
    assert extensions.rlimits(config.annotations) == [("RLIMIT_NOFILE", 1, 2)]
    assert config.linux.resources.unified == {"pids.max": "7"}
    assert config.linux.security_context.run_as_username == "me:staff"
    assert {(m.container_path, m.host_path) for m in config.mounts} == {("/dev/shm", "/here"), ("/etc/hosts", "/hosts")}
    assert flags.LIMITS == extensions.LIMITS


def test_a_container_takes_network_and_volumes_from_others() -> None:
    other = Container(Spec(id="a" * 64, name="other", mounts=[Mount("volume", "/v", "/x"), Mount("tmpfs", "/t")]), ())
    spec = with_others(Spec(network="container:other", mounts=[Mount("bind", "/b", "/y")]), [other], ("other:ro",))
    assert spec.joined == "a" * 64
    assert spec.mounts == [Mount("bind", "/b", "/y"), Mount("volume", "/v", "/x", readonly=True)]


@pytest.mark.parametrize(
    ("platform", "other"),
    [
        ("", ""),
        ("linux", ""),
        ("linux/amd64", ""),
        ("amd64", ""),
        ("linux/arm64", "linux/amd64"),
        ("arm64", "linux/amd64"),
    ],
)
def test_an_image_for_another_platform(platform: str, other: str) -> None:
    assert mismatch({"os": "linux", "architecture": "amd64"}, platform) == other


def test_dns_settings_without_a_flag_come_from_the_node() -> None:
    node = "nameserver 192.0.2.1\nsearch lan\noptions rotate\n"
    config = sandbox_config(Spec(dns_search=["a.example"]), 0, "", resolv_conf=node).dns_config
    assert (config.servers, config.searches, config.options) == (["192.0.2.1"], ["a.example"], ["rotate"])
    assert not sandbox_config(Spec(), 0, "").HasField("dns_config")


@pytest.mark.parametrize(
    ("form", "text"),
    [  # as docker's client prints them
        (
            "{{.Config.Labels}} {{json .Config.Labels}} {{.Config.Labels.foo}} {{len .Config.Labels}}",
            "map[] null <no value> 0",
        ),
        (
            '{{index .Config.Labels "foo"}}.{{range .Config.Labels}}x{{end}}.{{if .Config.Labels}}x{{else}}no{{end}}',
            "..no",
        ),
        ("{{.Config.Entrypoint}} {{json .Config.Entrypoint}} {{.Config.Volumes}}", "[] null map[]"),
        ("{{.Config.Healthcheck}} {{json .Config.Healthcheck}}", "<nil> null"),
        ("{{.Config.User}}.{{.Config.WorkingDir}}.{{.Author}}", ".."),
        ('{{.Full.Labels.a}} {{.Full.Labels.b}} {{index .Full.Labels "b"}}.', "1 <no value> ."),
    ],
)
def test_fields_that_are_unset(form: str, text: str) -> None:
    document = {**zero.IMAGE, "Config": zero.IMAGE_CONFIG, "Full": {"Labels": {"a": "1"}}}
    assert template.render(form, document) == text
    with pytest.raises(CtlError, match="there is no field Nosuch"):
        template.render("{{.Config.Nosuch}}", document)


def test_no_pod_of_a_cluster_is_a_container_of_ours() -> None:
    """Its annotations are its user's, who could ask for a privileged container that way, or for another's network."""
    config = sandbox_config(Spec(id="a" * 64, name="x", labels={"io.kubernetes.pod.uid": "1", "k": "v"}), 0, "/logs")
    assert is_ours(config) and extensions.is_started_again(config) and config.labels["k"] == "v"
    config.annotations["dev.knarr/network"] = "b" * 64
    assert extensions.wanted_network(config) == "b" * 64
    config.labels["io.kubernetes.pod.uid"] = "1"
    assert not is_ours(config) and not extensions.is_started_again(config)
    assert extensions.wanted_network(config) == ""
