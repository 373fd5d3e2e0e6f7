"""A user's first day on a machine that has Docker, a firewall and systemd-resolved.

The steps build on each other. The machine is linked to the network namespace "world", which acts as another machine
with a DNS server and a web server.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from guest.installed import prepare_machine
from guest.machine import Guest
from guest.parts import NoGuest
from guest.shell import Shell, fetch

ROOT = Path(__file__).parents[2]
SHARED = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
ADDRESS = "198.51.100.2"
"""The machine's address on its link."""
SECONDS = 5400

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(SECONDS),
    pytest.mark.long,
]

SERVICE, PUBLISHED = f"{ADDRESS}:30080", f"{ADDRESS}:8088"
"""The addresses at which other machines reach the service's node port and the container's published port."""

DOCKERFILE = """\
FROM busybox:host
RUN busybox wget -qO /index.html http://world.example/
CMD ["busybox", "httpd", "-f", "-p", "8080", "-h", "/"]
"""
MANIFEST = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "web:v1", ports: [{containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
"""
GREETING = "hello from the world\n"


class Machine(Shell):
    """The guest."""

    rules: tuple[str, ...] = ()
    """The packet filter rules before the cluster was started."""


@pytest.fixture(scope="module")
def machine() -> Iterator[Machine]:
    try:
        parts = replace(prepare_machine(), counts_instructions=True)
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    with Guest(parts, SHARED, SECONDS) as guest:
        machine = Machine(guest)
        machine.tries("systemctl is-system-running --wait; systemctl --no-pager --failed")
        yield machine


def fetch_from_outside(address: str) -> str:
    return f"ip netns exec world {fetch(address)}"


def filters(machine: Machine) -> tuple[str, ...]:
    """The rules, without those of ufw's own chains: after a reboot, it has some more."""
    return tuple(sorted(rule for rule in machine.types("iptables -S").splitlines() if not re.match("-[AN] ufw-", rule)))


def test_the_machine_has_docker_a_firewall_and_systemd_resolved(machine: Machine) -> None:
    rules = filters(machine)
    assert {"-P FORWARD DROP", "-P INPUT DROP", "-N DOCKER-USER"} <= set(rules)
    machine.rules = rules
    assert "Status: active" in machine.types("ufw status")
    assert "nameserver 127.0.0.53" in machine.types("cat /etc/resolv.conf")
    assert machine.types(fetch("world.example")) == GREETING
    machine.types(f"busybox httpd -p 9090 -h /run/guest/www && {fetch('localhost:9090')}")
    status, _ = machine.tries(f"timeout 10 {fetch_from_outside(f'{ADDRESS}:9090')}")
    assert status != 0, "the firewall lets everybody in"


def test_a_build_reaches_an_external_server(machine: Machine) -> None:
    machine.types("ctl image from-host busybox --tag busybox:host")
    machine.types(f"mkdir -p web && cat >web/Dockerfile <<'END'\n{DOCKERFILE}END\n")
    machine.types("ctl image build -t web:v1 web")


def test_a_published_port_is_reachable_locally_and_from_other_machines(machine: Machine) -> None:
    machine.types("ctl container run -d --name web --restart always -p 8088:8080 web:v1")
    assert machine.waits_for(fetch("127.0.0.1:8088")) == GREETING
    assert machine.waits_for(fetch_from_outside(PUBLISHED)) == GREETING
    assert machine.types(f"ctl container exec web {fetch('world.example')}") == GREETING


def test_a_service_is_reachable_locally_and_from_other_machines(machine: Machine) -> None:
    machine.types("ctl up --boot")
    machine.types(f"ctl apply -f - <<'END'\n{MANIFEST}END\n")
    machine.types("ctl rollout status deployment/web --timeout=900s")
    address = machine.types("ctl get service web -o jsonpath='{.spec.clusterIP}'")
    assert machine.waits_for(fetch(f"{address}:8080")) == GREETING
    assert machine.waits_for(fetch_from_outside(SERVICE)) == GREETING


def test_pods_reach_services_and_external_hosts_by_name(machine: Machine) -> None:
    assert machine.types(f"ctl exec deployment/web -- {fetch('web:8080')}") == GREETING
    assert machine.types(f"ctl exec deployment/web -- {fetch('world.example')}") == GREETING


@pytest.mark.parametrize("reload", ["ufw reload", "systemctl restart docker"])
def test_connectivity_survives_a_firewall_reload(machine: Machine, reload: str) -> None:
    machine.types(reload)
    assert machine.waits_for(fetch_from_outside(SERVICE)) == GREETING
    assert machine.waits_for(fetch_from_outside(PUBLISHED)) == GREETING
    assert machine.waits_for(f"ctl exec deployment/web -- {fetch('web:8080')}") == GREETING


def test_the_cluster_is_back_after_a_reboot(machine: Machine) -> None:
    machine.guest.reboot()
    assert machine.waits_for(fetch_from_outside(SERVICE), 1800) == GREETING
    assert machine.waits_for(fetch_from_outside(PUBLISHED)) == GREETING


def test_nothing_is_left_of_a_purged_cluster(machine: Machine) -> None:
    machine.types("ctl down --purge")
    assert filters(machine) == machine.rules
    machine.types("! systemctl cat knarr && ! ls /var/lib/knarr")
