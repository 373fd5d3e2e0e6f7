"""The choice between namespaces and ptrace, on hosts that are described by patches."""

import json
import os
import socket
from contextlib import nullcontext
from dataclasses import asdict
from ipaddress import IPv4Address, IPv4Network
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.ptrace_isolation import fence
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.rootless import isolation, namespaces, sandbox
from knarr.ctl.local.host.rootless.isolation import SETTING, Need, uses_ptrace
from knarr.ctl.local.state import resolution
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.isolation import WITH_PTRACE, WITHOUT_PTRACE, ptrace_marker
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.linux import compat, procfs
from knarr.linux.ptrace_mode import PTRACE_VARIABLE

REFUSAL = ("create namespaces", "Operation not permitted")


@pytest.fixture
def layout(tmp_path):
    return Layout(tmp_path)


@pytest.fixture
def host(monkeypatch):
    """A host with Landlock that denies namespaces to an ordinary user. Tests change its attributes."""
    host = SimpleNamespace(
        user=7, is_restricted=True, refusal=REFUSAL, landlock=6, is_container=False, is_overlay=False, trials=0
    )

    def try_namespaces():
        host.trials += 1
        return host.refusal

    for name in (SETTING, PTRACE_VARIABLE, "KNARR_CHECK_HOST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(isolation, "os", SimpleNamespace(**vars(os) | {"geteuid": lambda: host.user}))
    monkeypatch.setattr(isolation, "rootless_user", lambda: host.user)
    monkeypatch.setattr(isolation, "may_isolate", lambda: host.user == 0 and not host.refusal)
    monkeypatch.setattr(isolation, "is_on_overlayfs", lambda path: host.is_overlay)
    monkeypatch.setattr(sandbox, "may_be_restricted", lambda: host.is_restricted)
    monkeypatch.setattr(sandbox, "try_namespaces", try_namespaces)
    monkeypatch.setattr(sandbox, "is_container", lambda: host.is_container)
    monkeypatch.setattr(sandbox, "has_seccomp_filter", lambda: False)
    host.ptrace_refusal = ""
    monkeypatch.setattr(sandbox, "ptrace_refusal", lambda: host.ptrace_refusal)
    monkeypatch.setattr(resolution, "os", isolation.os)
    monkeypatch.setattr(resolution, "may_isolate", isolation.may_isolate)
    monkeypatch.setattr(fence, "version", lambda: host.landlock)
    return host


def start_with_ptrace(layout):
    layout.run.mkdir(exist_ok=True)
    with WITH_PTRACE.acting():
        isolation.record(layout)


@pytest.mark.parametrize("user", [0, 7])
@pytest.mark.parametrize(
    ("changes", "setting", "is_ptrace"),
    [
        ({}, "", True),
        ({"refusal": None}, "", False),
        ({"refusal": None, "is_overlay": True}, "", True),
        ({"landlock": 0}, "", False),
        ({"landlock": 0, "is_container": True}, "", True),
        ({"landlock": 0, "refusal": None}, "ptrace", True),
        ({}, "namespaces", False),
    ],
)
def test_ptrace_is_chosen_if_it_is_forced_or_is_the_only_choice_and_has_a_fence(
    host, layout, monkeypatch, user, changes, setting, is_ptrace
):
    vars(host).update(changes, user=user)
    monkeypatch.setenv(SETTING, setting)
    assert uses_ptrace(layout, Need.CONTAINERS) is is_ptrace


def test_an_unrestricted_host_starts_no_trial(host, layout):
    host.is_restricted = False
    assert not uses_ptrace(layout, Need.CONTAINERS) and not host.trials


def test_the_setting_is_suggested_only_where_it_helps(host):
    host.ptrace_refusal = "Operation not permitted"
    assert SETTING not in isolation.alternative() and "forbids" in isolation.alternative()
    host.ptrace_refusal, host.landlock = "", 0
    assert f"{SETTING}=ptrace" in isolation.alternative() and "hostile" in isolation.alternative()


def test_a_misspelled_setting_is_refused(host, layout, monkeypatch):
    monkeypatch.setenv(SETTING, "trace")
    with pytest.raises(LocalClusterError, match="namespaces or ptrace"):
        uses_ptrace(layout, Need.CONTAINERS)


def test_a_running_node_keeps_its_isolation_and_a_stopped_one_chooses_again(host, layout, monkeypatch, capfd):
    start_with_ptrace(layout)
    start_with_ptrace(layout)
    assert capfd.readouterr().err.count("does not contain hostile images") == 1
    host.refusal = None
    assert uses_ptrace(layout, Need.CONTAINERS)
    assert uses_ptrace(layout, Need.PODS)
    with pytest.raises(LocalClusterError, match=r"needs namespaces.* with ptrace.*'ctl down'"):
        uses_ptrace(layout, Need.NAMESPACES)

    layout.run.rmdir()
    assert uses_ptrace(layout, Need.NOTHING)
    assert not uses_ptrace(layout, Need.CONTAINERS) and not uses_ptrace(layout, Need.PODS)

    isolation.record(layout)
    layout.run.mkdir()
    layout.pid_file("cri_runtime").write_text(json.dumps(asdict(processes.identify(os.getpid()))))
    monkeypatch.setenv(SETTING, "ptrace")
    assert not uses_ptrace(layout, Need.CONTAINERS) and not uses_ptrace(layout, Need.NOTHING)


def test_a_node_chooses_again_after_its_host_has_restarted(host, layout, monkeypatch):
    start_with_ptrace(layout)
    host.refusal = None
    monkeypatch.setattr(isolation, "_host_run", lambda: "another boot")
    assert not uses_ptrace(layout, Need.CONTAINERS)


def has_been_up(layout, **settings):
    write_settings(layout, Settings("node", "127.0.0.1", **settings))
    layout.config.touch()


def settings_of_up(layout):
    """Return the settings with which ``ctl up`` would start the cluster."""
    with WITH_PTRACE.acting() if uses_ptrace(layout, Need.PODS) else nullcontext():
        return resolution.resolve_settings(layout)


def kill(layout):
    """Leave the files of a cluster whose processes were killed, as when the container around it stops."""
    layout.run.mkdir(exist_ok=True)
    layout.pid_file("apiserver").write_text('{"pid": 1, "started_ticks": -1}')


@pytest.fixture
def root(host, monkeypatch):
    host.user = 0
    monkeypatch.setattr(isolation, "rootless_user", lambda: 0)
    return host


@pytest.mark.parametrize(("refusal", "has_node"), [("", True), ("Operation not permitted", False)])
def test_root_without_capabilities_gets_a_node_unless_ptrace_is_forbidden_too(root, layout, refusal, has_node):
    root.ptrace_refusal = refusal
    settings = settings_of_up(layout)
    assert settings.has_node is settings.uses_ptrace is (isolation.pod_isolation(layout) is WITH_PTRACE) is has_node


def test_a_start_without_a_node_does_not_make_a_cluster_forget_its_namespaces(root, layout):
    has_been_up(layout, has_node=False)
    (layout.kubelet / "pods").mkdir(parents=True)
    with pytest.raises(LocalClusterError, match="has run its pods with namespaces"):
        settings_of_up(layout)


def test_a_cluster_that_had_no_node_gets_one_with_ptrace(host, layout):
    has_been_up(layout, has_node=False)
    assert (settings := settings_of_up(layout)).has_node and settings.uses_ptrace


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_cluster_gets_namespaces_once_the_host_allows_them(root, layout, is_killed):
    has_been_up(layout, uses_ptrace=True)
    ptrace_marker(layout).write_text("another boot")
    if is_killed:
        kill(layout)
    assert settings_of_up(layout).uses_ptrace
    root.refusal = None
    assert (settings := settings_of_up(layout)).has_node and not settings.uses_ptrace


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_cluster_that_had_namespaces_switches_to_ptrace_only_if_asked(root, layout, monkeypatch, is_killed):
    has_been_up(layout)
    if is_killed:
        kill(layout)
    with pytest.raises(LocalClusterError, match=f"'ctl doctor'.*'{SETTING}=ptrace ctl up'"):
        settings_of_up(layout)
    assert isolation.pod_isolation(layout) is WITHOUT_PTRACE
    assert uses_ptrace(layout, Need.CONTAINERS)
    with WITH_PTRACE.acting():  # running containers must not change what the pods get
        assert (settings := resolution.resolve_settings(layout)).has_node and not settings.uses_ptrace
    monkeypatch.setenv(SETTING, "ptrace")
    assert settings_of_up(layout).uses_ptrace


def test_a_command_that_chooses_no_isolation_sees_that_of_the_running_cluster(root, tmp_path_factory):
    has_been_up(layout := Layout(tmp_path_factory.mktemp("s")), uses_ptrace=True, nodes=2)
    layout.run.mkdir()
    with socket.socket(socket.AF_UNIX) as runtime:
        runtime.bind(str(layout.runtime_socket))
        runtime.listen()
        assert resolution.resolve_settings(layout).uses_ptrace


def test_a_command_that_needs_namespaces_is_refused_only_if_the_host_denies_them(host, layout):
    with pytest.raises(LocalClusterError, match=r"needs namespaces.* with ptrace"):
        uses_ptrace(layout, Need.NAMESPACES)
    host.refusal, host.is_overlay = None, True
    assert not uses_ptrace(layout, Need.NAMESPACES)


@pytest.mark.parametrize("source", ["resolver", "variable"])
def test_a_new_cluster_avoids_the_services_of_an_outer_cluster(host, layout, monkeypatch, source):
    monkeypatch.setattr(resolution, "_claimed", {f"knarr{number}" for number in range(resolution.NETWORKS)})
    monkeypatch.setattr(resolution.resolver, "read", lambda: "")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "api.example")
    outer = IPv4Network(resolution.resolve_settings(layout).service_cidr)[10]
    if source == "resolver":
        monkeypatch.setattr(resolution.resolver, "read", lambda: f"nameserver ::1\nnameserver {outer}\n")
    else:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", str(outer))
    assert not any(IPv4Address(outer) in IPv4Network(cidr) for cidr in settings_of_up(layout).ranges)


def test_components_inherit_the_isolation_but_the_users_programs_do_not(host):
    with WITH_PTRACE.acting():
        assert PTRACE_VARIABLE in processes.environment()
    assert PTRACE_VARIABLE not in os.environ


def test_files_of_subordinate_ids_are_not_given_to_a_node_that_cannot_use_them(host, layout, monkeypatch):
    layout.rootless.write_text(json.dumps({"ranges": {"uid": [[100000, 65536]], "gid": [[100000, 65536]]}}))
    monkeypatch.setattr(namespaces, "_check_owner", lambda *_: None)
    with pytest.raises(LocalClusterError, match="subordinate IDs"), namespaces.inside(layout, "", need=Need.CONTAINERS):
        pass


@pytest.mark.parametrize("user", [0, 7])
def test_gvisor_gets_ptrace_unasked_although_it_has_no_landlock_and_grants_namespaces(host, layout, monkeypatch, user):
    host.user, host.landlock, host.refusal = user, 0, None
    monkeypatch.setattr(isolation, "rootless_user", lambda: 0)
    assert not uses_ptrace(layout, Need.CONTAINERS)
    monkeypatch.setattr(compat, "IS_GVISOR", True)
    assert uses_ptrace(layout, Need.CONTAINERS)


def test_only_mounts_that_hide_the_kernels_files_count_as_masks(monkeypatch):
    usual = ["/proc", "/sys", "/sys/fs/cgroup", "/sys/kernel/security", "/proc/sys/fs/binfmt_misc", "/system"]
    masks = ["/proc/sys", "/proc/kcore", "/sys/firmware"]
    monkeypatch.setattr(procfs, "mounts", lambda: [SimpleNamespace(target=path) for path in usual + masks])
    assert sandbox.masked_paths() == masks
