"""Encryption of pod traffic between hosts. If the kernel has no WireGuard, use ``make test-long K=wireguard``."""

import sys
from collections.abc import Iterator

import pytest
from support.machines import Machine, Machines, has_wireguard
from support.waiting import TIMEOUT_FACTOR, until

pytestmark = [
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(600 * TIMEOUT_FACTOR),
    pytest.mark.skipif(not has_wireguard(), reason="the kernel has no WireGuard"),
]

WEB = """
apiVersion: v1
kind: Pod
metadata: {name: %(node)s, labels: {app: %(node)s}}
spec:
  nodeName: %(node)s
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: web.invalid/busybox:host
    imagePullPolicy: IfNotPresent
    command: [busybox, sh, -c, "echo page of %(node)s >/index.html; exec busybox httpd -f -p 80 -h /"]
---
apiVersion: v1
kind: Service
metadata: {name: %(node)s}
spec: {selector: {app: %(node)s}, ports: [{port: 80}]}
---
"""
POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: friends}
spec:
  podSelector: {matchLabels: {app: b}}
  ingress: [{from: [{podSelector: {matchLabels: {is: friend}}}]}]
"""
LISTEN = """
import socket, sys
with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as cable:
    cable.bind(("eth0", 0))
    print("ready", flush=True)
    plain = sealed = 0
    while b"the end" not in (frame := cable.recv(65536)):
        plain += b"page of" in frame or b"GET /" in frame
        sealed += frame[23] == 17 and frame[36:38] == (51820).to_bytes(2, "big") and frame[42] == 4
print(plain, sealed)
"""
"""Counts the plaintext packets on a host's interface, and the WireGuard data packets."""
END = 'import socket, sys; socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b"the end", (sys.argv[1], 9))'


@pytest.fixture(scope="module")
def machines() -> Iterator[list[Machine]]:
    with Machines(2) as group:
        a, b = group
        a.ctl("up", "--encrypt", "--node-monitor-grace-period", "1h")
        b.ctl(*a.ctl("token", "create").split()[1:])
        a.ctl("image", "from-host", "busybox", "--tag", "web.invalid/busybox:host")
        (a.state_dir / "web.yaml").write_text(WEB % {"node": "a"} + WEB % {"node": "b"})
        (a.state_dir / "policy.yaml").write_text(POLICY)
        a.ctl("apply", "-f", str(a.state_dir / "web.yaml"))
        a.ctl("wait", "--for=condition=Ready", "pod/a", "pod/b", f"--timeout={120 * TIMEOUT_FACTOR}s")
        yield group


def fetch_from_pod(machine: Machine, pod: str, page: str) -> str:
    """Return the response that a pod gets from a service; empty if the request is blocked."""
    fetch = ("busybox", "timeout", str(5 * TIMEOUT_FACTOR), "busybox", "wget", "-qO-", f"http://{page}/")
    return machine.run("ctl", "exec", pod, "--", *fetch, check=False).stdout.strip()


def test_traffic_between_pods_on_different_hosts_is_encrypted(machines: list[Machine]) -> None:
    a, b = machines
    until(lambda: fetch_from_pod(a, "a", "b") == "page of b", timeout_s=60 * TIMEOUT_FACTOR)
    with b.start(sys.executable, "-c", LISTEN) as listener:
        assert listener.stdout is not None and listener.stdout.readline() == "ready\n", listener.communicate()
        assert fetch_from_pod(a, "a", "b") == "page of b"
        assert fetch_from_pod(a, "b", "a") == "page of a"
        a.run(sys.executable, "-c", END, b.address)
        plain, encrypted = listener.communicate()[0].split()
    assert int(plain) == 0 and int(encrypted) >= 12, "a connection with a page takes six packets or more"


def test_network_policies_apply_to_encrypted_traffic(machines: list[Machine]) -> None:
    a, _ = machines
    a.ctl("apply", "-f", str(a.state_dir / "policy.yaml"))
    until(lambda: fetch_from_pod(a, "a", "b") == "", timeout_s=60 * TIMEOUT_FACTOR)
    a.ctl("label", "pod", "a", "is=friend")
    until(lambda: fetch_from_pod(a, "a", "b") == "page of b", timeout_s=60 * TIMEOUT_FACTOR)


def test_a_rebooted_host_reconnects(machines: list[Machine]) -> None:
    a, b = machines
    b.kill()
    b.revive()
    b.ctl("up")
    until(
        lambda: fetch_from_pod(a, "a", "b") == "page of b" and fetch_from_pod(a, "b", "a") == "page of a",
        timeout_s=60 * TIMEOUT_FACTOR,
    )
