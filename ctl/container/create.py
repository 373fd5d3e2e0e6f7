"""``ctl container create``, and what it shares with ``run``: docker's flags, the image, the new container."""

import json
import random
import secrets
import socket
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from ctl.container import flags
from ctl.container.containers import Container, choose
from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.names import check_name, random_name
from ctl.container.node import Node
from ctl.container.restarts import parse_policy
from ctl.container.spec import Mount, Port, Spec, beyond_cri, command_line
from ctl.errors import fail
from ctl.image.contract import pb as images_pb
from ctl.parsing import cli
from knarr.linux import resolver
from knarr.rpc.calls import CallFailed

PULL_POLICIES = ("always", "missing", "never")

_many: dict[str, Any] = {"multiple": True}
OPTIONS = (
    cli.option("--name", default="", help="Name of the container; default a random one."),
    cli.option("-p", "--publish", **_many, metavar="[[IP:]HOST:]PORT[/PROTO]", help="Publish a port on the host."),
    cli.option("-P", "--publish-all", is_flag=True, help="Publish all exposed ports on random ports."),
    cli.option("--expose", **_many, metavar="PORT[/PROTO]", help="Expose a port, to be published with -P."),
    cli.option("-i", "--interactive", is_flag=True, help="Keep STDIN open even if not attached."),
    cli.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY."),
    cli.option(
        "--rm", "auto_remove", is_flag=True, help="Remove the container and its anonymous volumes when it exits."
    ),
    cli.option("-e", "--env", **_many, metavar="NAME[=VALUE]", help="Set an environment variable."),
    cli.option("--env-file", **_many, type=cli.PATH, metavar="FILE", help="Read environment variables from a file."),
    cli.option("-v", "--volume", **_many, metavar="[SOURCE:]TARGET[:ro]", help="Bind mount a path or a volume."),
    cli.option("--volumes-from", **_many, metavar="CONTAINER[:ro]", help="Mount the volumes of another container."),
    cli.option("--mount", **_many, metavar="type=...,src=...,dst=...", help="Attach a bind, volume or tmpfs mount."),
    cli.option("--tmpfs", **_many, metavar="TARGET[:OPTIONS]", help="Mount a tmpfs directory."),
    cli.option("-u", "--user", default="", metavar="USER[:GROUP]", help="User and group, by name or ID."),
    cli.option("--group-add", **_many, metavar="GID", help="Additional groups to join."),
    cli.option("-w", "--workdir", default="", metavar="DIR", help="Working directory inside the container."),
    cli.option("-m", "--memory", default="", metavar="BYTES", help="Memory limit: 512m, 1g."),
    cli.option("--memory-swap", default="", metavar="BYTES", help="Memory plus swap; -1 for unlimited swap."),
    cli.option("--cpus", default="", metavar="DECIMAL", help="Number of CPUs."),
    cli.option("-c", "--cpu-shares", type=int, default=0, help="CPU shares (relative weight)."),
    cli.option("--cpuset-cpus", default="", metavar="CPUS", help="CPUs in which to allow execution: 0-3, 0,1."),
    cli.option("--cpuset-mems", default="", metavar="NODES", help="Memory nodes in which to allow execution."),
    cli.option("--pids-limit", type=int, metavar="N", help="Maximum number of processes; -1 for unlimited."),
    cli.option("--ulimit", **_many, metavar="NAME=SOFT[:HARD]", help="A resource limit: nofile=1024:2048."),
    cli.option("--shm-size", default="", metavar="BYTES", help="Size of /dev/shm [64m]."),
    cli.option("--oom-score-adj", type=int, default=0, metavar="N", help="OOM score adjustment, -1000 to 1000."),
    cli.option("--init", is_flag=True, help="Run an init process that forwards signals and reaps processes."),
    cli.option("--entrypoint", metavar="PROGRAM", help='Instead of the image\'s; "" for none.'),
    cli.option(
        "--network",
        "--net",
        default="bridge",
        metavar="bridge|host|none|container:NAME",
        help="Network of the container: bridge, host, none, or that of another container.",
    ),
    cli.option("--add-host", **_many, metavar="HOST:IP", help="Add a line to /etc/hosts; IP may be host-gateway."),
    cli.option("--pid", default="", metavar="host", help="Share the host's processes."),
    cli.option("--ipc", default="", metavar="host|private", help="Share the host's IPC."),
    cli.option("-h", "--hostname", default="", help="Host name of the container; default its ID."),
    cli.option("--dns", **_many, metavar="IP", help="DNS servers."),
    cli.option("--dns-search", **_many, metavar="DOMAIN", help="DNS search domains."),
    cli.option("--dns-option", "--dns-opt", **_many, metavar="OPTION", help="DNS options."),
    cli.option("--label-file", **_many, type=cli.PATH, metavar="FILE", help="Read labels from a file."),
    cli.option("-l", "--label", **_many, metavar="NAME[=VALUE]", help="Set a label."),
    cli.option("--read-only", is_flag=True, help="Mount the root file system as read only."),
    cli.option("--cap-add", **_many, metavar="CAP", help="Add a capability, or ALL."),
    cli.option("--cap-drop", **_many, metavar="CAP", help="Drop a capability, or ALL."),
    cli.option("--privileged", is_flag=True, help="Give extended privileges to this container."),
    cli.option("--security-opt", **_many, metavar="OPTION", help="no-new-privileges, seccomp=unconfined|FILE."),
    cli.option("--sysctl", **_many, metavar="NAME=VALUE", help="Namespaced kernel parameters."),
    cli.option("--device", **_many, metavar="HOST[:INSIDE[:rwm]]", help="Add a host device."),
    cli.option(
        "--restart",
        default="",
        metavar="POLICY",
        help="Restart policy: no, on-failure[:RETRIES], always, unless-stopped.",
    ),
    cli.option("--log-driver", type=cli.choice("json-file"), help="Accepted for compatibility; logs are always files."),
    cli.option("--log-opt", **_many, metavar="max-size=SIZE|max-file=N", help="Log options: max-size and max-file."),
    cli.option("--no-healthcheck", is_flag=True, help="Accepted for compatibility; there are no health checks."),
    cli.option("--stop-signal", default="", metavar="SIGNAL", help="Signal to stop the container."),
    cli.option(
        "--stop-timeout",
        type=int,
        default=10,
        show_default=True,
        metavar="SECONDS",
        help="Seconds to wait for the container to stop.",
    ),
    cli.option("--pull", type=cli.choice(*PULL_POLICIES), default="missing", help="Pull the image before creating."),
    cli.option("-q", "--quiet", is_flag=True, help="Suppress the output of a pull."),
    cli.option("--platform", default="", metavar="OS/ARCH", help="Platform of the image [this machine's]."),
    cli.option("--cidfile", type=cli.PATH, metavar="FILE", help="Write the container's id to FILE."),
)


creation_flags = cli.options(*OPTIONS)
"""docker's flags that ``run`` and ``create`` have in common; they arrive as ``given``."""


@container_command("create", options_first=True)
@creation_flags
@cli.argument("image")
@cli.argument("words", nargs=-1, metavar="[COMMAND] [ARG...]")
async def create(node: Node, image: str, words: tuple[str, ...], **given: Any) -> None:
    """Create a container without starting it, and print its id."""
    container = await create_container(node, image, words, given)
    cli.echo(container.spec.id)


async def create_container(node: Node, image: str, words: tuple[str, ...], given: dict[str, Any], **more: Any) -> Any:
    """Create a container, as ``create`` and ``run`` do. Raises CtlError, DaemonError."""
    spec = replace(spec_of(image, words, given, node.volumes), **more)
    cidfile: Path | None = given["cidfile"]
    if cidfile and cidfile.exists():
        fail(f"container ID file found, make sure the other container isn't running or delete {cidfile}")
    if cidfile and not cidfile.parent.is_dir():
        fail(f"--cidfile {cidfile}: there is no directory {cidfile.parent}")
    if beyond := beyond_cri(spec):
        await node.require_ours(beyond[0])
    described = await ensure_image(node, image, given["pull"], given["platform"], given["quiet"])
    with node.naming():
        existing = await node.tidy()
        spec = with_others(spec, existing, given["volumes_from"])
        spec = named(spec, {container.spec.name: container.spec.id for container in existing})
        config = json.loads(described.config).get("config", {})
        spec = completed(spec, described.image.id, config, given["publish_all"], node.volumes)
        created = await node.create(spec)
    if cidfile:
        cidfile.write_text(spec.id)
    return created


def with_others(spec: Spec, existing: list[Container], volumes_from: tuple[str, ...]) -> Spec:
    """Pure: put in what depends on other containers: the id of the one whose network is joined, and the mounts of
    ``--volumes-from``. Raises DaemonError."""
    if spec.joined:
        spec = replace(spec, network=f"container:{choose(existing, spec.joined).spec.id}")
    mounts = {mount.target.rstrip("/"): mount for mount in spec.mounts}
    for text in volumes_from:
        name, _, mode = text.partition(":")
        for mount in choose(existing, name).spec.mounts:
            if mount.kind != "tmpfs":
                mounts.setdefault(mount.target.rstrip("/"), replace(mount, readonly=mount.readonly or mode == "ro"))
    return replace(spec, mounts=[*mounts.values()])


def spec_of(image: str, words: tuple[str, ...], given: dict[str, Any], volumes: Path) -> Spec:
    """Pure, but for the environment and files that flags name: what the flags ask for. Raises CtlError."""
    _refuse(given)
    memory = flags.parse_memory(given["memory"])
    no_new, seccomp = flags.parse_security(given["security_opt"])
    stop_signal = given["stop_signal"]
    log_bytes_max, log_files = flags.parse_log_options(given["log_opt"])
    mounts = [flags.parse_volume(text, volumes) for text in given["volume"]]
    mounts += [flags.parse_mount(text, volumes) for text in given["mount"]]
    mounts += [flags.parse_tmpfs(text) for text in given["tmpfs"]]
    targets = [mount.target.rstrip("/") for mount in mounts]
    if duplicate := next((target for target in targets if targets.count(target) > 1), None):
        fail(f"Duplicate mount point: {duplicate}")
    entrypoint = given["entrypoint"]
    return Spec(
        name=given["name"].removeprefix("/"),
        image=image,
        entrypoint=None if entrypoint is None else [entrypoint] if entrypoint else [],
        command=list(words),
        env=flags.parse_env(given["env"], given["env_file"]),
        user=given["user"],
        groups=flags.parse_groups(given["group_add"]),
        workdir=flags.parse_workdir(given["workdir"]),
        hostname=given["hostname"],
        labels=flags.parse_labels(given["label"], given["label_file"]),
        tty=given["tty"],
        stdin=given["interactive"],
        auto_remove=given["auto_remove"],
        restart=parse_policy(given["restart"]),
        ports=flags.parse_ports(given["publish"]),
        exposed=flags.parse_exposed(given["expose"]),
        mounts=mounts,
        devices=[flags.parse_device(text) for text in given["device"]],
        network=flags.parse_network(given["network"]),
        hosts=flags.parse_hosts(given["add_host"]),
        pid=given["pid"],
        ipc=given["ipc"],
        dns=flags.parse_addresses(given["dns"], "--dns"),
        dns_search=list(given["dns_search"]),
        dns_options=list(given["dns_option"]),
        sysctls=flags.parse_pairs(given["sysctl"], "--sysctl"),
        memory_bytes=memory,
        memory_swap_bytes=flags.parse_swap(given["memory_swap"], memory),
        nano_cpus=flags.parse_cpus(given["cpus"]),
        cpu_shares=given["cpu_shares"],
        cpuset_cpus=given["cpuset_cpus"],
        cpuset_mems=given["cpuset_mems"],
        pids_limit=flags.parse_pids(given["pids_limit"]),
        shm_bytes=flags.parse_size(given["shm_size"], "--shm-size") if given["shm_size"] else 0,
        oom_score_adj=given["oom_score_adj"],
        ulimits=flags.parse_ulimits(given["ulimit"]),
        init=given["init"],
        read_only=given["read_only"],
        privileged=given["privileged"],
        cap_add=list(given["cap_add"]),
        cap_drop=list(given["cap_drop"]),
        no_new_privileges=no_new,
        seccomp=seccomp,
        stop_signal=flags.signal_name(flags.parse_signal(stop_signal)) if stop_signal else "",
        stop_timeout_s=given["stop_timeout"],
        log_bytes_max=log_bytes_max,
        log_files=log_files,
    )


def _refuse(given: dict[str, Any]) -> None:
    if given["auto_remove"] and parse_policy(given["restart"]):
        fail("conflicting options: cannot specify both --restart and --rm")
    for name in ("cpu_shares", "oom_score_adj", "pids_limit", "stop_timeout"):
        if abs(given[name] or 0) >= 1 << 31:
            fail(f'invalid argument "{given[name]}" for "--{name.replace("_", "-")}": the number is too large')
    if given["pid"] not in ("", "host"):
        fail(f"--pid {given['pid']}: it can only be host here; 'ctl container exec' runs a program beside another")
    if given["ipc"] not in ("", "host", "private"):
        fail(f"--ipc {given['ipc']}: it can only be host or private here; containers share files with --volume")
    if given["network"].startswith("container:"):
        _refuse_with_joined(given)
    if given["network"] in ("host", "none") and given["publish"]:
        cli.echo(f"WARNING: Published ports are discarded when using {given['network']} network mode", err=True)
        given["publish"] = ()
    if given["network"] == "bridge" and not given["dns"] and (missing := resolver.read_for_pods().missing):
        cli.echo(f"WARNING: {missing}, or use --dns", err=True)


def _refuse_with_joined(given: dict[str, Any]) -> None:
    """Refuse, in docker's words, flags for what the joined container has decided."""
    for name, what in (
        ("publish", "port publishing"),
        ("publish_all", "port publishing"),
        ("expose", "port exposing"),
        ("hostname", "hostname"),
        ("dns", "dns"),
        ("add_host", "custom host-to-IP mapping"),
    ):
        if given[name]:
            fail(f"conflicting options: {what} and the container type network mode")


def named(spec: Spec, taken: dict[str, str]) -> Spec:
    """Pure but for chance and the time: add an id, a free name and the time. Raises DaemonError in docker's words."""
    if spec.name:
        check_name(spec.name, taken)
    name = spec.name or random_name(taken, random.SystemRandom())
    return replace(spec, id=secrets.token_hex(32), name=name, created_ns=time.time_ns())


def completed(spec: Spec, image_id: str, image: dict[str, Any], publish_all: bool, volumes: Path) -> Spec:
    """Add what the image says, free host ports where any will do, and names for anonymous volumes."""
    if not command_line(spec, image):
        raise DaemonError("No command specified")
    exposed = sorted({*spec.exposed, *(image.get("ExposedPorts") or {})})
    ports = list(spec.ports)
    if publish_all and spec.network == "bridge":
        known = {port.inside for port in ports}
        ports += flags.parse_ports(text for text in exposed if text not in known)
    mounted = {mount.target.rstrip("/") for mount in spec.mounts}
    declared = [target for target in sorted(image.get("Volumes") or {}) if target.rstrip("/") not in mounted]
    return replace(
        spec,
        image_id=image_id,
        exposed=exposed,
        ports=[_with_host_port(port) for port in ports],
        mounts=[_with_name(mount, volumes) for mount in (*spec.mounts, *(Mount("volume", t) for t in declared))],
    )


def _with_name(mount: Mount, volumes: Path) -> Mount:
    if mount.kind != "volume" or mount.source:
        return mount
    name = secrets.token_hex(32)
    return replace(mount, name=name, source=str(volumes / name / "_data"))


def _with_host_port(port: Port) -> Port:
    """The port, with a free host port. Raises DaemonError when the requested one is in use."""
    if port.protocol == "sctp":
        return port
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(socket.AF_INET, kind) as probe:
        try:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1 if kind == socket.SOCK_STREAM else 0)
            probe.bind((port.host_ip, port.host_port))
        except OSError as err:
            address = f"{port.host_ip or '0.0.0.0'}:{port.host_port}/{port.protocol}"
            raise DaemonError(f"failed to bind host port {address}: {err.strerror}") from err
        return replace(port, host_port=probe.getsockname()[1])


async def ensure_image(node: Node, name: str, policy: str, platform: str = "", quiet: bool = False) -> Any:
    """The image's InspectResponse. The image is pulled when the policy says so, or when the local one is for another
    platform. Raises DaemonError."""
    if policy != "always":
        try:
            response = await node.images.Inspect(images_pb.InspectRequest(image=name))
            if not (here := mismatch(json.loads(response.config), platform)):
                return response
            if policy == "never":
                what = f"does not match the specified platform: wanted {platform}"
                raise DaemonError(f"image with reference {name} was found but its platform ({here}) {what}")
        except CallFailed as err:
            if err.code != "NOT_FOUND":
                raise
        if policy == "never":
            raise DaemonError(f"No such image: {name}")
        if not quiet:
            cli.echo(f"Unable to find image '{name if ':' in name else f'{name}:latest'}' locally", err=True)
    from ctl.image.progress import Transfer

    shown = Transfer(sys.stderr, quiet)
    async for progress in node.images.Pull(images_pb.PullRequest(image=name, platform=platform)):
        shown.show(progress)
    return await node.images.Inspect(images_pb.InspectRequest(image=name))


def mismatch(config: dict[str, Any], platform: str) -> str:
    """Pure: the platform of an image's config, if it is not the requested one; else empty."""
    wanted = platform.split("/") if platform else []
    here = [config.get("os", ""), config.get("architecture", ""), config.get("variant", "")]
    parts = wanted if len(wanted) > 1 else ["linux", *wanted] if wanted != ["linux"] else wanted
    same = all(part in (have, "") or not have for part, have in zip(parts, here, strict=False))
    return "" if same else "/".join(filter(None, here))
