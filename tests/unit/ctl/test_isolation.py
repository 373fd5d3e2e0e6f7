"""The choice between namespaces and ptrace, on hosts that are described by patches."""

import json
import os
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.ptrace_isolation import fence
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.rootless import isolation, namespaces, sandbox
from knarr.ctl.local.host.rootless.isolation import SETTING, Need, uses_ptrace
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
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
    monkeypatch.setattr(fence, "version", lambda: host.landlock)
    return host


def start_with_ptrace(layout):
    layout.run.mkdir(exist_ok=True)
    with isolation.acting_with_ptrace():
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


def test_the_setting_is_suggested_only_where_it_is_needed(host):
    assert SETTING not in isolation.alternative()
    host.landlock = 0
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
    with pytest.raises(LocalClusterError, match=r"pods need namespaces.*'ctl compose'.*'ctl down'"):
        uses_ptrace(layout, Need.PODS)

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


def test_root_without_capabilities_still_gets_a_cluster_without_a_node(host, layout):
    host.user = 0
    start_with_ptrace(layout)
    assert uses_ptrace(layout, Need.PODS)


def test_components_inherit_the_isolation_but_the_users_programs_do_not(host):
    with isolation.acting_with_ptrace():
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
