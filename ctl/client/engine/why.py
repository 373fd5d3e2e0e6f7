"""``ctl why`` for Docker containers: collects what ``control.insight.docker`` needs from the engine and from /proc."""

import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime

from google.protobuf.json_format import ParseDict

from knarr.containers import single_id
from knarr.control.insight import docker
from knarr.control.insight.docker_subject import Container
from knarr.control.insight.formatting import because, count, is_noteworthy
from knarr.control.insight.log_errors import LINES_READ, LINES_READ_MAX
from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.engine.streams import has_single_id
from knarr.ctl.lib.errors import CtlError
from knarr.linux import procfs
from knarr.linux.port_holder import servers
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr.node_pb2 import InspectResponse

CONTAINERS_MAX = 200


def explain(engine: Client, name: str) -> pb.WhyResponse:
    """Explain the state of a container, given its name, its ID or its Compose service. Raises CtlError."""
    containers = _list(engine)
    try:
        container = inspect(engine, name)
    except DaemonError:
        matches = [item for item in containers if item.label("service") == name and item.label("oneoff") != "True"]
        if len({item.label("project") for item in matches}) > 1:
            names = ", ".join(f"container/{item.name}" for item in matches)
            raise CtlError(f"several Compose projects have a service {name}: specify one of {names}") from None
        if not matches:
            raise
        return max((_explain(engine, item, containers) for item in matches), key=lambda result: result.is_problem)
    return _explain(engine, container, containers)


def overview(engine: Client, with_finished: bool = True) -> pb.WhyResponse:
    """Report the containers that have problems.

    Unless ``with_finished`` is set, stopped containers are only included if they belong to a Compose service.
    """
    containers = _list(engine)
    results = [
        _explain(engine, item, containers)
        for item in containers
        if with_finished or item.state["Running"] or item.state["Restarting"] or item.label("oneoff") == "False"
    ]
    problems = [result for result in results if result.is_problem]
    notes = [because(result.summary) for result in results if is_noteworthy(result)]
    for problem in problems:
        del problem.reasons[:], problem.log_lines[:]
    text = f"{count(len(problems), 'container')} {'needs' if len(problems) == 1 else 'need'} attention."
    text = text if problems else f"No problems found in {count(len(results), 'container')}."
    return pb.WhyResponse(summary=text, is_problem=bool(problems), problems=problems, reasons=notes)


def _list(engine: Client) -> list[Container]:
    containers = []
    for entry in engine.list_containers(all=True, limit=CONTAINERS_MAX):
        with suppress(DaemonError):  # it was removed meanwhile
            containers.append(inspect(engine, entry["Id"]))
    return sorted(containers, key=lambda container: container.name)


def inspect(engine: Client, name: str) -> Container:
    """Inspect a container, and add its uptime and listening sockets. Raises DaemonError."""
    container = Container(engine.inspect_container(path_of(name)))
    if not container.is_running:
        return container
    uptime_s = time.time() - datetime.fromisoformat(container.state["StartedAt"]).timestamp()
    is_host = container.details["HostConfig"].get("NetworkMode") == "host"
    return replace(container, uptime_s=uptime_s, sockets=None if is_host else _read_sockets(container))


def _explain(engine: Client, container: Container, containers: Sequence[Container]) -> pb.WhyResponse:
    details = container.details
    tail = LINES_READ_MAX if container.judge().is_problem else LINES_READ
    with suppress(DaemonError):  # its log driver is none
        response = engine.open("GET", f"{path_of(details['Id'])}/logs", stdout=True, stderr=True, tail=tail)
        output = b"".join(data for _, data in response.frames(details["Config"]["Tty"]))
        lines = output.decode(errors="replace").splitlines()
        container = replace(container, log=lines[-LINES_READ:], older_log=lines[:-LINES_READ])
    with suppress(DaemonError):  # the name was removed
        current = engine.inspect_image(details["Config"]["Image"])["Id"]
        container = replace(container, is_image_replaced=current != details["Image"])
    with suppress(DaemonError):  # the image was removed
        container = replace(container, image_config=engine.inspect_image(details["Image"])["Config"] or {})
    container = replace(container, facts=_diagnose(engine, container))
    return docker.why(container, [other for other in containers if other.details["Id"] != details["Id"]])


def _diagnose(engine: Client, container: Container) -> InspectResponse | None:
    """Fetch diagnostics about a container's files, or return None if the engine cannot provide them."""
    try:
        diagnosis = engine.get(f"/knarr{path_of(container.details['Id'])}/diagnosis")
    except DaemonError:
        return None
    facts = ParseDict(diagnosis, InspectResponse(has_files=bool(diagnosis)), ignore_unknown_fields=True)
    if single_id.has_id_failure(container.log) and has_single_id(engine):
        facts.user_ids = 1
    return facts


def _read_sockets(container: Container) -> list[tuple[str, int]] | None:
    """Return the container's listening TCP sockets, or None if its process is not visible in this PID namespace."""
    pid = container.state["Pid"]
    try:
        if container.details["Id"] not in procfs.read(pid, "mountinfo"):
            return None
    except OSError:
        return None
    listening = servers(socket.IPPROTO_TCP, str(pid))
    # 127.0.0.11 is the address of Docker's DNS server.
    return [(server.address, server.port) for server in listening if server.address != "127.0.0.11"]
