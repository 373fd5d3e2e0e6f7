"""What a Compose service keeps when ``ctl dev`` replaces its pod: its volumes and its address."""

import json
import re
from pathlib import Path

import pytest
from e2e import test_dev_compose
from e2e.test_dev import Directory
from support import releases
from support.waiting import until

pytestmark = test_dev_compose.pytestmark
host = test_dev_compose.host
project = test_dev_compose.project

DOCKERFILE = """
FROM compose-tools
COPY --chown=1000:1000 seed /data
COPY --chown=1000:1000 seed /anonymous
COPY --chown=1000:1000 seed /named
COPY --chown=1000:1000 seed /node_modules
VOLUME /data
USER 1000
"""
APPEND = """
import os, socket, sys, time
for name in sys.argv[1:]:
    with open(f"/{name}/rows", "a") as file:
        file.write(os.environ["N"])
rows = [open(f"/{name}/rows").read() for name in sys.argv[1:]]
print("start", os.environ["N"], "has", *rows, "at", socket.gethostbyname(socket.gethostname()), flush=True)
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
    return f"ctl dev -n {project.path.name} --run-on pods"


def test_volumes_and_the_address_outlive_a_pod(project: Directory, dev: str) -> None:
    names = "data anonymous named node_modules"
    volumes = ["/anonymous", "named:/named", "/node_modules"]
    save_project(project, 1, names, build="db", volumes=volumes)
    with project.running(dev) as output:
        address = output.expect(r"start 1 has s1 s1 s1 s1 at (\S+)\n")[1]
        save_project(project, 2, names, build="db", volumes=volumes)
        assert output.expect(r"start 2 has (.*)\n")[1] == f"s12 s12 s12 s2 at {address}"
        assert "Warning" not in output.path.read_text()
        project.save("db/seed/rows", "t")
        output.expect(f"start 2 has s122 s122 s122 t2 at {address}\n")
        output.expect("the volume at /data hides the files")
    assert project.sh(f"ctl get pvc -o name -n {project.path.name}").count("\n") == 3
    project.sh(f"{dev} --down --volumes")


@pytest.mark.long
def test_an_image_is_pulled_to_learn_its_volumes(project: Directory, dev: str) -> None:
    image = "127.0.0.1:5000/database:1"
    project.sh(f"ctl image build -t {image} db && ctl image push {image} && ctl image rm {image}")
    save_project(project, 1, "data", image=image)
    with project.running(dev) as output:
        output.expect("start 1 has s1 ")
        save_project(project, 2, "data", image=image)
        assert output.expect(r"start 2 has (\w+) ")[1] == "s12"
        assert output.path.read_text().count("start 1") == 1
    project.sh(f"{dev} --down --volumes")


def test_a_confined_service_has_no_way_out_from_its_start(project: Directory, dev: str) -> None:
    common = {"image": "compose-tools", "command": ["python3", "-c", REACH], "stop_grace_period": "0s"}
    services = {"alone": {"network_mode": "none"}, "inside": {"networks": ["back"]}, "open": {}}
    model = {"services": {name: common | more for name, more in services.items()}}
    project.save("compose.yaml", json.dumps(model | {"networks": {"back": {"internal": True}}}))
    with project.running(dev) as output:
        for name, expected in (("alone", "lo False"), ("inside", "lo,eth0 False"), ("open", "lo,eth0 True")):
            until(lambda: re.search(rf"{name} +\| has {expected}\n", output.path.read_text()), name)  # noqa: B023
        services["open"] = {"volumes_from": ["alone"]}
        model = {"services": {name: common | more for name, more in services.items()}}
        project.save("compose.yaml", json.dumps(model | {"networks": {"back": {"internal": True}}}))
        output.expect("pods cannot enforce .* service open: volumes_from")
    project.sh(f"{dev} --down --volumes")


def test_a_pod_of_the_last_release_stays_until_it_changes(project: Directory, dev: str) -> None:
    (release := Path(f"{project.path}-release")).mkdir()
    releases.unpack(releases.WITH_SNAPSHOTS, release)
    project.sh("ctl image build -t database:old db")
    save_project(project, 1, "data", image="database:old")
    with project.running(f"PYTHONPATH={release} PYTHONWARNINGS= python3 -m ctl dev -n {project.path.name}") as output:
        output.expect("start 1 has s1 ")
    pods = project.sh(get_pods := f"ctl get pods -l app=db -o name -n {project.path.name}")
    with project.running(dev) as output:
        output.expect("Warning: db: .* without a claim for /data")
        output.expect("deployment/db is ready")
        assert project.sh(get_pods) == pods
        for number, rows in (2, "s2"), (3, "s23"):
            save_project(project, number, "data", image="database:old")
            assert output.expect(rf"start {number} has (\w+) ")[1] == rows
    project.sh(f"{dev} --down --volumes")
