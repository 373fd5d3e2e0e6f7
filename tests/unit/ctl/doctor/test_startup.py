"""Which findings keep ``ctl up`` from starting a node, and what its errors tell the user to run."""

import errno
import os
import subprocess

import pytest

from knarr.ctl.admin.doctor import check_host
from knarr.ctl.lab import cluster
from knarr.ctl.lib.defaults import USER_VARIABLE
from knarr.ctl.local.doctor import checks, disk, kernel
from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import error
from knarr.ctl.local.host.rootless import apparmor, namespaces, restrictions
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings

COMPLETE = dict.fromkeys(kernel.FEATURES | kernel.ROOTLESS_FEATURES, "y")
OLD_WSL = {"places": ["WSL"], "kernel_config": COMPLETE | {"NFT_FIB_INET": "n"}}
MODULAR = {"places": [], "kernel_config": COMPLETE | {"VETH": "m"}, "has_modules": True, "modules_loaded": ()}


@pytest.fixture
def start(tmp_path, monkeypatch, capfd):
    """Run one of the checks of ``ctl up`` with the given facts, and return the warnings."""

    def run(name, facts, starts_node=True, **settings):
        chosen = [check for check in checks.AT_STARTUP if check.name == name]
        monkeypatch.setattr("knarr.ctl.admin.doctor.AT_STARTUP", chosen)
        for fact, value in ({"modules_on_disk": ()} | facts).items():
            monkeypatch.setattr(Facts, fact, value)
        check_host(LocalCluster(Layout(tmp_path), Settings("vm", "127.0.0.1", **settings)), starts_node)
        return capfd.readouterr().err

    return run


def test_every_essential_check_runs_at_startup():
    assert set(checks.ESSENTIAL) <= {check.name for check in checks.AT_STARTUP}


def test_a_missing_kernel_feature_stops_only_a_node_that_would_need_it(start, monkeypatch):
    with pytest.raises(LocalClusterError, match=r"no nft_fib_inet.*\n.*wsl --update"):
        start("kernel-network", OLD_WSL)
    assert "nft_fib_inet" in start("kernel-network", OLD_WSL, starts_node=False)
    assert "nft_fib_inet" in start("kernel-network", OLD_WSL, runtime="unix:///containerd.sock")
    monkeypatch.setenv("KNARR_CHECK_HOST", "no")
    assert "nft_fib_inet" in start("kernel-network", OLD_WSL)


def test_a_missing_module_is_fatal_only_if_the_modules_are_listed(start):
    assert "no veth" in start("kernel-network", MODULAR)
    with pytest.raises(LocalClusterError, match="no veth"):
        start("kernel-network", MODULAR | {"modules_on_disk": {"bridge"}})


def test_a_cluster_starts_on_a_full_disk(start, monkeypatch):
    monkeypatch.setattr(disk, "space", lambda facts: [error("pods are evicted", "")])
    assert start("disk-space", {}) == "warning: pods are evicted\n"


def test_the_trial_container_starts_only_if_the_host_may_be_restricted(start):
    refused = {"refusal": ("mount overlayfs", "Permission denied")}
    assert start("place-rights", refused | {"may_be_restricted": False}) == ""
    with pytest.raises(LocalClusterError, match="mount overlayfs"):
        start("place-rights", refused | {"may_be_restricted": True})


def test_on_ubuntu_the_error_ends_with_a_command_that_works_without_ctl_on_the_path(tmp_path, monkeypatch):
    (tmp_path / "kernel").mkdir()
    (tmp_path / "kernel/apparmor_restrict_unprivileged_userns").write_text("1\n")
    monkeypatch.setattr(restrictions, "SYSCTL_DIR", tmp_path)
    command = str(namespaces._userns_error(OSError(errno.EPERM, "Operation not permitted"))).partition("run: ")[2]
    script = f'PATH=; sudo() {{ echo "$@"; /bin/cat; }}; {command}'
    output = subprocess.check_output(["sh", "-c", script], stdin=subprocess.DEVNULL, text=True)
    file = f"/etc/apparmor.d/{apparmor.profile_name()}"
    assert output == f"tee {file}\n{apparmor.profile_text()}apparmor_parser -r {file}\n"


@pytest.mark.parametrize(("uid", "outer_uid", "owner"), [(0, 0, 0), (1000, 0, 0), (0, 1000, 1000)])
def test_a_cluster_without_its_own_namespaces_is_roots_except_in_a_rootless_lab(
    tmp_path, monkeypatch, uid, outer_uid, owner
):
    layout = Layout(tmp_path)
    layout.settings.touch()
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setenv(USER_VARIABLE, str(outer_uid))
    assert Facts(layout, None).user == owner


@pytest.mark.parametrize(("unsuitable", "chosen"), [((), "tmp"), (("tmp",), "share"), (("tmp", "share"), "tmp")])
def test_a_temporary_cluster_avoids_a_disk_that_would_be_refused(tmp_path, monkeypatch, unsuitable, chosen):
    def upper_layer(facts):
        return [error("on overlay", "")] if facts.layout.state_dir.name in unsuitable else []

    monkeypatch.setattr(disk, "upper_layer", upper_layer)
    monkeypatch.setattr(cluster.defaults, "STATE_DIR", str(tmp_path / "share/knarr"))
    state_dir = cluster.Cluster().state_dir
    state_dir.rmdir()
    assert state_dir.parent.name == chosen
