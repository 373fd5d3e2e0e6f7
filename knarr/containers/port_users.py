"""Names the container, workload or program that has a host port, for the error messages of all commands.

The socket of a published port belongs to the runtime, to the Docker engine or to a rootless cluster's port forwarder.
Naming that process would mislead, so its node is asked for whom it holds the port. The functions block, so the
runtime and the engine must call them in a thread.
"""

import errno
import json
import os
import socket
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
lazy from http.client import HTTPConnection, HTTPException

lazy from google.protobuf import text_format

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.linux import procfs
from knarr.linux.port_holder import WILDCARDS, Holder, find_holder
lazy from knarr.protos.cri import runtime_pb2 as cri
lazy from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking

TIMEOUT_S = 3.0
PROTOCOLS: dict[int, str] = {socket.IPPROTO_TCP: "TCP", socket.IPPROTO_UDP: "UDP", 132: "SCTP"}
ENDPOINT_FLAGS = {"knarr.cri_runtime": "--listen", "knarr.cri_runtime.engine": "--runtime"}
"""For each process that reserves published ports, the flag that has its node's CRI endpoint."""
FORWARDER = "knarr.ctl.outside"


def find_user(protocol: int, address: str, port: int) -> Holder | None:
    """Return the container, workload or program that has a port, or None if the port is free."""
    holder = find_holder(protocol, address, port)
    if holder is None or holder.module not in (FORWARDER, *ENDPOINT_FLAGS):
        return holder
    with suppress(OSError, ValueError, LookupError):
        words = procfs.command_line(holder.pid)
        if holder.module == FORWARDER:
            report = Path(words[-1])
            endpoint = f"unix://{report.parents[1]}/run/cri.sock"
            port = _port_in_cluster(report, protocol, port)
        else:
            endpoint = dict(word.partition("=")[::2] for word in words)[ENDPOINT_FLAGS[holder.module]]
        return (
            find_pod(endpoint, protocol, address, port) or _find_container(endpoint, protocol, address, port) or holder
        )
    return holder


def explain_listen_error(err: OSError, address: str, port: int) -> str:
    """Return why a TCP server cannot listen. If the port is taken, the text says what has it, and what to do."""
    if err.errno == errno.EADDRINUSE and (holder := find_user(socket.IPPROTO_TCP, address, port)):
        return f"address already in use by {holder.name}: choose another port, or {holder.remedy}"
    return os.strerror(err.errno).lower() if err.errno and err.errno > 0 else str(err.strerror or err)


def describe_workload(kind: str, name: str, namespace: str, labels: Mapping[str, str]) -> Holder:
    """Describe a pod or workload that has a port. For a pod of a Deployment, the Deployment is named."""
    deployment, separator, _ = name.rpartition(f"-{labels.get('pod-template-hash')}-")
    target = f"deployment/{deployment}" if separator else f"{kind}/{name}"
    remedy = f"run 'ctl delete {target} -n {namespace}'"
    if PROJECT_LABEL in labels:
        remedy = f"run 'ctl dev --down -n {namespace}' in that project's directory"
    return Holder(f"{target} in namespace {namespace}", remedy)


def describe_container(name: str, labels: Mapping[str, str]) -> Holder:
    """Describe a Docker container that has a port."""
    if project := labels.get("com.docker.compose.project"):
        remedy = f"run 'ctl compose -p {project} stop'"
        return Holder(f"the container {name} of the Compose project {project}", remedy)
    return Holder(f"the container {name}", f"run 'ctl container stop {name}'")


def find_pod(endpoint: str, protocol: int, address: str, port: int) -> Holder | None:
    """Return the pod that has a host port on the runtime at ``endpoint``, or None if none is found."""

    async def search(runtime: Service) -> Holder | None:
        listed = await runtime.ListPodSandbox(cri.ListPodSandboxRequest(), timeout=TIMEOUT_S)
        for pod in listed.items:
            if pod.state != cri.SANDBOX_READY or "dev.knarr/container" in pod.labels:
                continue
            request = cri.PodSandboxStatusRequest(pod_sandbox_id=pod.id, verbose=True)
            status = await runtime.PodSandboxStatus(request, timeout=TIMEOUT_S)
            config = text_format.Parse(json.loads(status.info["info"])["config"], cri.PodSandboxConfig())
            for item in config.port_mappings:
                is_same = (cri.Protocol.Name(item.protocol), item.host_port) == (PROTOCOLS[protocol], port)
                if is_same and _overlap(item.host_ip, address):
                    return describe_workload("pod", pod.metadata.name, pod.metadata.namespace, pod.labels)
        return None

    methods = methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])
    failures = (CallFailed, OSError, ValueError, LookupError, text_format.ParseError)
    with suppress(*failures), Service(endpoint, methods) as service:
        return run_blocking(search(service))
    return None


def _find_container(endpoint: str, protocol: int, address: str, port: int) -> Holder | None:
    """Ask the Docker engine beside a runtime. Raises OSError and ValueError."""
    with suppress(HTTPException), closing(HTTPConnection("docker")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect(str(Path(endpoint.removeprefix("unix://")).with_name("docker.sock")))
        connection.request("GET", "/containers/json")
        response = connection.getresponse()
        for container in json.load(response) if response.status == 200 else ():
            for item in container["Ports"] or ():
                is_same = (item["Type"].upper(), item.get("PublicPort")) == (PROTOCOLS[protocol], port)
                if is_same and _overlap(item["IP"], address):
                    name = min(container["Names"], key=lambda name: name.count("/"))  # the others are of links
                    return describe_container(name.lstrip("/"), container["Labels"] or {})
    return None


def _port_in_cluster(report: Path, protocol: int, port: int) -> int:
    """Return the cluster's port that the forwarder publishes as ``port``. Privileged ports are shifted."""
    suffix = "/udp" if protocol == socket.IPPROTO_UDP else ""
    for forward in json.loads(report.read_bytes())["ports"]:
        if forward["machine"].endswith(f":{port}{suffix}") and not forward["problem"]:
            return int(forward["cluster"].removesuffix("/udp").rpartition(":")[2])
    return port


def _overlap(first: str, second: str) -> bool:
    return len({first, second} - {"", *WILDCARDS}) < 2
