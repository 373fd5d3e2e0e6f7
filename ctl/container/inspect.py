"""``ctl container inspect``: describes a container in a document like docker's."""

import json
from datetime import UTC, datetime
from typing import Any

from ctl.container.containers import Container, choose
from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.hosts import gateway_of
from ctl.container.listing import image_config
from ctl.container.node import Node
from ctl.container.pausing import is_frozen
from ctl.container.restarts import policy_of
from ctl.container.spec import LOG_NAME, Mount, Spec, command_line
from ctl.container.state import shown_code, state_of
from ctl.errors import Failure
from ctl.parsing import cli
from ctl.printing import template, zero

SHM_BYTES = 64 << 20
"""The size of a pod's /dev/shm when --shm-size does not set another."""
ZERO_TIME = "0001-01-01T00:00:00Z"


@container_command("inspect")
@cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")
@cli.option("-f", "--format", "form", default="", metavar="TEMPLATE", help="json, or a Go template.")
@cli.option("-s", "--size", "sizes", is_flag=True, help="Include file sizes.")
async def inspect(node: Node, names: tuple[str, ...], form: str, sizes: bool) -> None:
    """Show all about containers, as JSON in docker's form; under Knarr, which pod and which CRI container it is."""
    containers = await node.tidy()
    documents, missing = [], []
    for name in names:
        try:
            documents.append(await document(node, choose(containers, name), sizes))
        except DaemonError:
            missing.append(name)
    if not form:
        cli.echo(json.dumps(documents, indent=4, ensure_ascii=False))
    for each in documents if form else ():
        cli.echo(json.dumps(each, ensure_ascii=False) if form == "json" else template.render(form, each), raw=True)
    for name in missing:
        cli.echo(f"Error: No such container: {name}", err=True)
    if missing:
        raise Failure(1)


async def document(node: Node, container: Container, sizes: bool = False) -> dict[str, Any]:
    """Docker's inspect document for a container."""
    from protos.cri import runtime_pb2 as pb

    spec = container.spec
    status, info = await node.status(container) if container.cri_id else (None, {})
    addresses = await node.addresses(container) if container.is_running else []
    image = await image_config(node, spec.image_id)
    command = command_line(spec, image)
    fields = {
        **zero.CONTAINER,
        "Id": spec.id,
        "Created": timestamp(spec.created_ns),
        "Path": command[0] if command else "",
        "Args": command[1:],
        "State": state(container, status, info),
        "Image": spec.image_id,
        "LogPath": str(node.folder(spec.id) / LOG_NAME),
        "Name": f"/{spec.name}",
        "RestartCount": container.marks.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "HostConfig": host_config(spec),
        "GraphDriver": graph_driver(info),
        "Mounts": [mount_point(mount) for mount in spec.mounts],
        "Config": config(spec, image),
        "NetworkSettings": network(spec, addresses),
        "Knarr": {
            "Sandbox": container.sandbox_id,
            "Container": container.cri_id,
            "Attempt": container.now.number,
            "Cgroup": info.get("cgroup", ""),
        },
    }
    if sizes and container.cri_id:
        stats = (await node.cri.ContainerStats(pb.ContainerStatsRequest(container_id=container.cri_id))).stats
        fields["SizeRw"] = stats.writable_layer.used_bytes.value
    return fields


def state(container: Container, status: Any, info: dict[str, Any]) -> dict[str, Any]:
    """Pure: docker's State."""
    word = state_of(container, status, container.is_running and is_frozen(info.get("cgroup", "")))
    return {
        "Status": word,
        "Running": word in ("running", "paused", "restarting"),
        "Paused": word == "paused",
        "Restarting": word == "restarting",
        "OOMKilled": status is not None and status.reason == "OOMKilled",
        "Dead": False,
        "Pid": info.get("pid") or 0,
        "ExitCode": shown_code(status) if status is not None else 0,
        "Error": status.message if status is not None else "",
        "StartedAt": timestamp(status.started_at if status is not None else 0),
        "FinishedAt": timestamp(status.finished_at if status is not None else 0),
        "Health": None,
    }


def config(spec: Spec, image: dict[str, Any]) -> dict[str, Any]:
    """Pure: docker's Config: the image's, with what the user asked for in its place."""
    given = {entry.partition("=")[0] for entry in spec.env}
    inherited = [entry for entry in image.get("Env") or [] if entry.partition("=")[0] not in given]
    return {
        **zero.CONTAINER_CONFIG,
        "Hostname": spec.hostname or spec.id[:12],
        "User": spec.user or image.get("User", ""),
        "AttachStdin": spec.stdin and not spec.detached,
        "AttachStdout": not spec.detached,
        "AttachStderr": not spec.detached,
        "ExposedPorts": {text: {} for text in sorted({*spec.exposed, *(port.inside for port in spec.ports)})},
        "Tty": spec.tty,
        "OpenStdin": spec.stdin,
        "StdinOnce": spec.stdin_once,
        "Env": [*spec.env, *inherited],
        "Cmd": spec.command or (None if spec.entrypoint is not None else image.get("Cmd")),
        "Image": spec.image,
        "Volumes": {m.target: {} for m in spec.mounts if m.kind == "volume"} or None,
        "WorkingDir": spec.workdir or image.get("WorkingDir", ""),
        "Entrypoint": image.get("Entrypoint") if spec.entrypoint is None else spec.entrypoint or None,
        "Labels": {**(image.get("Labels") or {}), **spec.labels},
        "StopSignal": spec.stop_signal or image.get("StopSignal", "SIGTERM"),
        "StopTimeout": spec.stop_timeout_s,
    }


def host_config(spec: Spec) -> dict[str, Any]:
    """Pure: docker's HostConfig."""
    binds = [f"{m.name or m.source}:{m.target}{':ro' if m.readonly else ''}" for m in spec.mounts if m.kind != "tmpfs"]
    security = ["no-new-privileges"] if spec.no_new_privileges else []
    security += [f"seccomp={spec.seccomp}"] if spec.seccomp != "default" else []
    return {
        **zero.HOST_CONFIG,
        "Binds": binds or None,
        "NetworkMode": spec.network,
        "PortBindings": bindings(spec),
        "RestartPolicy": dict(zip(("Name", "MaximumRetryCount"), policy_of(spec.restart), strict=True)),
        "AutoRemove": spec.auto_remove,
        "CapAdd": spec.cap_add or None,
        "CapDrop": spec.cap_drop or None,
        "Dns": spec.dns,
        "DnsSearch": spec.dns_search,
        "DnsOptions": spec.dns_options,
        "GroupAdd": [str(group) for group in spec.groups] or None,
        "IpcMode": spec.ipc or "private",
        "PidMode": spec.pid,
        "Privileged": spec.privileged,
        "ReadonlyRootfs": spec.read_only,
        "SecurityOpt": security or None,
        "Sysctls": spec.sysctls,
        "Tmpfs": {m.target: m.options for m in spec.mounts if m.kind == "tmpfs"},
        "Devices": [
            {"PathOnHost": host, "PathInContainer": inside, "CgroupPermissions": permissions}
            for host, inside, permissions in spec.devices
        ],
        "Memory": spec.memory_bytes,
        "MemorySwap": spec.memory_swap_bytes,
        "NanoCpus": spec.nano_cpus,
        "CpuShares": spec.cpu_shares,
        "CpusetCpus": spec.cpuset_cpus,
        "CpusetMems": spec.cpuset_mems,
        "PidsLimit": spec.pids_limit or None,
        "ShmSize": spec.shm_bytes or SHM_BYTES,
        "OomScoreAdj": spec.oom_score_adj,
        "Ulimits": [{"Name": n, "Soft": soft, "Hard": hard} for n, (soft, hard) in spec.ulimits.items()] or None,
        "Init": spec.init or None,
        "LogConfig": {**zero.HOST_CONFIG["LogConfig"], "Config": log_options(spec)},
        "ExtraHosts": [f"{name}:{address}" for name, address in spec.hosts] or None,
    }


def log_options(spec: Spec) -> dict[str, str]:
    """Pure: ``--log-opt``, as docker shows it."""
    return {"max-size": str(spec.log_bytes_max), "max-file": str(spec.log_files)} if spec.log_bytes_max else {}


def bindings(spec: Spec) -> dict[str, Any]:
    """Pure: host addresses and ports by container port."""
    by_port: dict[str, Any] = {}
    for port in spec.ports:
        binding = {"HostIp": port.host_ip or "0.0.0.0", "HostPort": str(port.host_port)}
        by_port.setdefault(port.inside, []).append(binding)
    return by_port


def network(spec: Spec, addresses: list[str]) -> dict[str, Any]:
    """docker's NetworkSettings. There are addresses only while the container runs."""
    address = addresses[0] if addresses and not spec.is_host_network else ""
    exposed: dict[str, Any] = dict.fromkeys(spec.exposed)
    endpoint = {"IPAddress": address, "Gateway": gateway_of(address) if address else "", "Aliases": None}
    return {
        "Ports": {**exposed, **bindings(spec)} if addresses else {},
        "IPAddress": address,
        "Gateway": gateway_of(address) if address else "",
        "Networks": {} if spec.joined else {spec.network: endpoint},
    }


def mount_point(mount: Mount) -> dict[str, Any]:
    """Pure: docker's MountPoint."""
    named = {"Name": mount.name, "Driver": "local"} if mount.kind == "volume" else {}
    return {
        "Type": mount.kind,
        **named,
        "Source": mount.source,
        "Destination": mount.target,
        "Mode": "ro" if mount.readonly else "",
        "RW": not mount.readonly,
        "Propagation": "" if mount.kind != "bind" else mount.propagation,
    }


def graph_driver(info: dict[str, Any]) -> dict[str, Any]:
    """Pure: where the layers are. The merged tree is mounted in the container only; others see it through its
    process."""
    spec, pid = info.get("spec", {}), info.get("pid")
    places = {
        "LowerDir": ":".join(spec.get("lower", [])),
        "MergedDir": f"/proc/{pid}/root" if pid else "",
        "UpperDir": spec.get("upper", ""),
        "WorkDir": spec.get("work", ""),
    }
    return {"Name": "overlay2", "Data": places}


def timestamp(moment_ns: int) -> str:
    """RFC 3339 in UTC with nanoseconds; the zero time for 0."""
    if not moment_ns:
        return ZERO_TIME
    seconds, nanoseconds = divmod(moment_ns, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanoseconds:09d}Z"
