"""A guest with a different kernel, Debian's, joins a cluster that runs on the host's kernel.

The steps build on each other.
"""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from guest.machine import Cable, Guest
from guest.parts import NoGuest, prepare
from guest.shell import Shell, fetch
from support.machines import NETWORK, Machine, Machines

ROOT = Path(__file__).parents[2]
SHARED = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
SECONDS = 7200
ADDRESS = f"{NETWORK}.30"
"""The guest's address on the link."""

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(SECONDS),
    pytest.mark.long,
]

DOCKERFILE = """
FROM busybox:host
CMD ["busybox", "sh", "-c", "echo $PAGE >/index.html; exec busybox httpd -f -p 80 -h /"]
"""
WEB = """
apiVersion: v1
kind: Pod
metadata: {name: web-%(node)s, labels: {app: web-%(node)s}}
spec:
  nodeName: %(node)s
  terminationGracePeriodSeconds: 0
  containers:
  - {name: web, image: "web:v1", imagePullPolicy: IfNotPresent, env: [{name: PAGE, value: the page of %(node)s}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-%(node)s}
spec: {selector: {app: web-%(node)s}, ports: [{port: 80}]}
---
"""
"""A pod on a node, and a service that selects only this pod."""


@pytest.fixture(scope="module")
def machines() -> Iterator[tuple[Machine, Shell]]:
    """A machine with the host's kernel, and a guest, on one link."""
    try:
        parts = prepare()
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    with Machines(1) as (a,):
        assert a.outside is not None
        a.outside.run("ip", "tuntap", "add", "dev", "to-guest", "mode", "tap")
        a.outside.run("ip", "link", "set", "to-guest", "master", "bridge", "up")
        with Guest(parts, SHARED, SECONDS, Cable(a.outside.network, "to-guest")) as guest:
            shell = Shell(guest)
            shell.types(f"ip address add {ADDRESS}/24 dev eth0; ip link set eth0 up")
            shell.types(f"ip route add default via {NETWORK}.1")
            yield a, shell


def left_behind(guest: Shell) -> str:
    """List everything that a cluster could leave behind on a machine."""
    network = "ip -o link | cut -d: -f2; ip route; ip rule; nft list tables; ls /run/netns"
    files = "cut -d' ' -f2 /proc/mounts; find /sys/fs/cgroup -type d; ls /var/lib /run | grep -vx knarr-networks"
    reservations = "find /run/knarr-networks -type l"  # all clusters of a host share the directory, so it stays
    return guest.types(f"{network}; {files}; {reservations}; pgrep -fl [k]narr; true")


def test_a_machine_with_another_kernel_joins(machines: tuple[Machine, Shell]) -> None:
    a, guest = machines
    a.ctl("up", "--node-monitor-grace-period", "1h")
    assert "node guest is Ready" in guest.types(a.ctl("token", "create"))
    kernels = a.ctl("get", "nodes", "-o", "jsonpath={.items[*].status.nodeInfo.kernelVersion}").split()
    assert len(kernels) == 2 and os.uname().release in kernels and len({*kernels}) == 2, kernels


def test_its_pods_get_images_from_other_nodes_and_are_reachable_through_services(
    machines: tuple[Machine, Shell],
) -> None:
    a, guest = machines
    a.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    directory = a.state_dir / "web"
    directory.mkdir(exist_ok=True)
    (directory / "Dockerfile").write_text(DOCKERFILE)
    a.ctl("image", "build", "-t", "web:v1", str(directory))
    (directory / "web.yaml").write_text("".join(WEB % {"node": node} for node in ("a", "guest")))
    a.ctl("apply", "-f", str(directory / "web.yaml"))
    a.ctl("wait", "--for=condition=Ready", "pod/web-a", "pod/web-guest", "--timeout=590s")
    addresses = a.ctl("get", "services", "web-a", "web-guest", "-o", "jsonpath={.items[*].spec.clusterIP}").split()
    for node, address in zip(("a", "guest"), addresses, strict=True):
        assert guest.waits_for(fetch(address)) == f"the page of {node}\n"
        assert a.run("sh", "-c", fetch(address)).stdout == f"the page of {node}\n"
        assert a.ctl("exec", "web-guest", "--", "busybox", "sh", "-c", fetch(f"web-{node}")) == f"the page of {node}\n"


def test_leaving_the_cluster_leaves_nothing_behind(machines: tuple[Machine, Shell]) -> None:
    a, guest = machines
    assert "removed all files of node guest" in guest.types("ctl leave")
    left = left_behind(guest)
    assert "knarr" not in left and "proto 76" not in left, left
    assert "guest" not in a.ctl("get", "nodes")
