"""The manifests of ``ctl compose convert`` keep a service's data and restrictions under ``ctl dev -f``."""

import json
import re

import pytest
from e2e import test_dev_compose
from e2e.test_dev import Directory
from support.waiting import until

pytestmark = test_dev_compose.pytestmark
host = test_dev_compose.host
project = test_dev_compose.project

DOCKERFILE = """
FROM compose-tools
COPY --chown=1000:1000 seed /data
COPY --chown=1000:1000 seed /anonymous
COPY --chown=1000:1000 seed /named
VOLUME /data
USER 1000
"""
APPEND = """
import os, sys, time
for name in sys.argv[1:]:
    with open(f"/{name}/rows", "a") as file:
        file.write(os.environ["N"])
rows = [open(f"/{name}/rows").read() for name in sys.argv[1:]]
print("start", os.environ["N"], "has", *rows, flush=True)
time.sleep(999)
"""
# Prints the network interfaces, and whether there is a route out of the cluster. No packet is sent.
REACH = """
import socket, time
has_route = socket.socket(type=socket.SOCK_DGRAM).connect_ex(("192.0.2.1", 9)) == 0
print("has", ",".join(name for _, name in socket.if_nameindex() if name in ("lo", "eth0")), has_route, flush=True)
time.sleep(999)
"""


def save_project(project: Directory, number: int, names: str, **settings: object) -> None:
    """The service db appends ``number`` to a file in each of the directories ``names``, and prints these files."""
    db = {"command": ["python3", "-c", APPEND, *names.split()], "environment": {"N": number}, **settings}
    other = {"image": "compose-tools", "command": "sleep 999"}
    services = {name: {**service, "stop_grace_period": "0s"} for name, service in {"db": db, "other": other}.items()}
    project.save("compose.yaml", json.dumps({"services": services, "volumes": {"named": {}}}))


@pytest.fixture
def dev(project: Directory) -> str:
    """The command for a project with the Dockerfile in db."""
    project.save("db/Dockerfile", DOCKERFILE)
    project.save("db/seed/rows", "s")
    project.host.prepare("ctl up")
    return f"ctl dev -n {project.path.name}"


def test_volumes_outlive_a_pod(project: Directory, dev: str) -> None:
    names = "data anonymous named"
    volumes = ["/anonymous", "named:/named"]
    save_project(project, 1, names, build="db", volumes=volumes)
    project.sh("ctl compose build")  # so that convert learns the image's volumes
    with project.running(f"{dev} {project.flags_for('pods')}") as output:
        output.expect("start 1 has s1 s1 s1\n")
        save_project(project, 2, names, build="db", volumes=volumes)
        project.flags_for("pods")
        assert output.expect(r"start 2 has (.*)\n")[1] == "s12 s12 s12"
        assert "Warning" not in output.path.read_text()
    assert project.sh(f"ctl get pvc -o name -n {project.path.name}").count("\n") == 3
    project.sh(f"{dev} --down --volumes")


def test_a_confined_service_has_no_way_out_from_its_start(project: Directory, dev: str) -> None:
    common = {"image": "compose-tools", "command": ["python3", "-c", REACH], "stop_grace_period": "0s"}
    services = {"alone": {"network_mode": "none"}, "inside": {"networks": ["back"]}, "open": {}}
    model = {"services": {name: common | more for name, more in services.items()}}
    project.save("compose.yaml", json.dumps(model | {"networks": {"back": {"internal": True}}}))
    with project.running(f"{dev} {project.flags_for('pods')}") as output:
        for name, expected in (("alone", "lo False"), ("inside", "lo,eth0 False"), ("open", "lo,eth0 True")):
            until(lambda: re.search(rf"{name} +\| has {expected}\n", output.path.read_text()), name)  # noqa: B023
    project.sh(f"{dev} --down --volumes")
