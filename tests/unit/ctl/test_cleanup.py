"""Cleanup removes the leftovers of a killed proxy, and nothing else."""

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from pyroute2 import IPRoute

from knarr.ctl.admin.down import purge_state
from knarr.ctl.local.host import cleanup
from knarr.ctl.local.state import reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import kubelet
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.linux.constants import RTPROT_PODS
from knarr.network import tunnels

pytestmark = [
    pytest.mark.root,
    pytest.mark.xdist_group("sweep"),  # each test would find the other's routes
]

SETTINGS = Settings("node", "127.0.0.1", network=8)
"""A network that cluster tests do not reach, because they take the first free one."""


@pytest.fixture
def routes() -> Iterator[list[str]]:
    """The proxy's two routes, as the proxy creates them."""
    cidrs = [SETTINGS.service_cidr, SETTINGS.load_balancer_cidr]
    with IPRoute() as ip:
        for cidr in cidrs:
            ip.route("replace", dst=cidr, table=255, type="local", scope="host", proto=75, oif=1)
    yield cidrs
    cleanup.remove_routes(SETTINGS)


def test_the_proxys_routes_are_found_and_removed(routes: list[str], tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    assert sorted(cleanup.leftovers(LocalCluster(layout, SETTINGS))) == sorted(
        f"route local {cidr} dev lo" for cidr in routes
    )
    assert not list(cleanup.leftovers(LocalCluster(layout, Settings("node", "127.0.0.1", network=7))))
    cleanup.remove_routes(SETTINGS)
    assert not list(cleanup.leftovers(LocalCluster(layout, SETTINGS)))
    cleanup.remove_routes(SETTINGS)


@pytest.mark.needs("ip")
def test_only_this_clusters_routes_and_tunnel_to_other_hosts_are_removed() -> None:
    ours, theirs = (Settings("node", "127.0.0.1", network=network) for network in (8, 7))
    subnets = [ours.node_range(1), ours.node_range(2), theirs.node_range(1)]
    tunnel, _ = tunnels.devices_of(f"{ours.service_cidr},{ours.load_balancer_cidr}")
    script = f"""
        ip link set lo up; ip link add eth0 up type veth peer name eth1; ip link add {tunnel} type veth
        ip route add {subnets[0]} via 192.0.2.9 dev eth0 onlink proto {RTPROT_PODS}
        ip route add {subnets[1]} dev eth0
        ip route add {subnets[2]} dev eth0 proto {RTPROT_PODS}
        {sys.executable} -c "$0"; ip route | cut -d' ' -f1; ls /proc/sys/net/ipv4/conf
    """
    remove = "from knarr.ctl.local.host.cleanup import *; remove_routes(Settings('node', '127.0.0.1', network=8))"
    left = subprocess.check_output(["unshare", "--net", "sh", "-ec", script, remove], text=True).split()
    assert sorted(left) == sorted([*subnets[1:], "all", "default", "eth0", "eth1", "lo"])


def test_a_purge_removes_only_the_logs_of_its_own_pods(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    monkeypatch.setattr(cleanup, "POD_LOGS", str(tmp_path / "log/pods"))
    layout = Layout(tmp_path / "state")
    settings = replace(SETTINGS, nodes=2)
    layout.state_dir.mkdir()
    write_settings(layout, settings)
    logs = [tmp_path / "log/pods" / f"default_web_{uid}" for uid in ("uid-1", "uid-2", "others")]
    for directory in logs:
        (directory / "main").mkdir(parents=True)
        (directory / "main/0.log").write_text("text")
    for node, uid in zip(nodes(settings), ("uid-1", "uid-2"), strict=True):
        (node.files(layout).kubelet / "pods" / uid).mkdir(parents=True)
    purge_state(layout)
    assert not layout.state_dir.exists()
    assert [path.name for path in (tmp_path / "log/pods").iterdir()] == ["default_web_others"]


def cgroup_of(layout: Layout) -> Path:
    """A pod's cgroup of that cluster, in one hierarchy."""
    mounts = map(str.split, Path("/proc/self/mounts").read_text().splitlines())
    hierarchy = next(Path(fields[1]) for fields in mounts if fields[2].startswith("cgroup"))
    return hierarchy / layout.cgroup_root.lstrip("/") / "kubepods" / "burstable" / "pod1"


def test_the_cgroups_of_pods_are_removed_and_another_clusters_stay(tmp_path: Path) -> None:
    layouts = Layout(tmp_path / "one"), Layout(tmp_path / "other")
    own, others = map(cgroup_of, layouts)
    for layout in layouts:
        assert f"--cgroup-root={layout.cgroup_root}" in kubelet(LocalCluster(layout, SETTINGS), nodes(SETTINGS)[0]).argv
    try:
        for cgroup in (own, others):
            cgroup.mkdir(parents=True)
        assert f"cgroup {own.parents[2]}" in list(cleanup.leftovers(LocalCluster(layouts[0], SETTINGS)))
        cleanup.remove_pod_cgroups(layouts[0])
        assert not list(cleanup.leftovers(LocalCluster(layouts[0], SETTINGS)))
        assert others.is_dir() and not own.parents[2].exists()
    finally:
        for layout in layouts:
            cleanup.remove_pod_cgroups(layout)
    assert not others.parents[2].exists()


READ_MOUNTS = """
import os, sys
from pathlib import Path
from knarr.control.kubelet.cri.cgroups import hierarchies
from knarr.cri_runtime.cgroups import detect
from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.host import cleanup
from knarr.ctl.local.state.layout import Layout

here = Path(sys.argv[1])
detect()
assert hierarchies()
assert here / sys.argv[2] in [Path(mount.target) for mount in Facts(Layout(here)).mounts]
assert cleanup.mounts_below(Layout(here)) == [here / sys.argv[2]]
"""


def test_mount_points_may_have_names_in_any_encoding(tmp_path: Path) -> None:
    name = "Büro".encode("latin-1")
    os.mkdir(os.fsencode(tmp_path) + b"/" + name)  # noqa: PTH102 - bytes
    script = 'mount -t tmpfs none "$3/$4" && exec "$1" -c "$2" "$3" "$4"'
    argv = ["unshare", "--mount", "sh", "-c", script, "sh", sys.executable, READ_MOUNTS, str(tmp_path), name]
    subprocess.run(argv, check=True)
