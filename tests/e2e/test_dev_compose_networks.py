"""Converted to pods, a Compose service with ``network_mode: none`` or only internal networks is confined."""

import pytest
from e2e import test_dev, test_dev_compose
from e2e.test_dev import TIMEOUT_S, Directory
from support.waiting import until

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-compose")]
host = test_dev.host
project = test_dev_compose.project

FILE = """
x-common: &common {image: compose-tools, command: python3 -m http.server, stop_grace_period: 0s}
services:
  alone: {<<: *common, network_mode: none}
  inside: {<<: *common, networks: [back]}
  both: {<<: *common, networks: [back, default]}
  outside: *common
networks: {back: {internal: true}}
"""
# Prints the interfaces, whether there is a default route, and the services that accept a connection.
PROBE = """
import socket
print(*sorted(name for _, name in socket.if_nameindex() if name in ("lo", "eth0")))
print(*("default" for line in open("/proc/net/route") if line.split()[1] == "00000000"))
for name in ("inside", "both", "outside") if "eth0" in dict(socket.if_nameindex()).values() else ():
    try:
        socket.create_connection((name, 8000), timeout=1).close()
        print(name)
    except OSError:
        pass
"""


def test_a_service_reaches_only_its_own_networks(project: Directory) -> None:
    namespace = f"-n {project.path.name}"
    project.save("compose.yaml", FILE)
    project.save("probe.py", PROBE)
    project.host.prepare("ctl up")

    def expect(name: str, words: str) -> None:
        command = f"ctl exec -i {namespace} deployment/{name} -- python3 - < probe.py"
        until(lambda: project.sh(command, check=False).split() == words.split(), f"{name} to see {words}", TIMEOUT_S)

    try:
        with project.running(f"ctl dev {namespace} {project.flags_for('pods')}"):
            expect("both", "eth0 lo default inside both outside")
            expect("outside", "eth0 lo default both outside")
            expect("inside", "eth0 lo inside both")
            expect("alone", "lo")
    finally:
        project.sh(f"ctl dev --down {namespace}")
