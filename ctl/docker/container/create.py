"""Implements ``ctl container create`` and ``update``, and defines the flags that they share with ``run``."""

from collections.abc import Callable
from operator import call
from pathlib import Path
from typing import Any

from knarr.ctl.client.engine import hints
from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import PLATFORM, with_proxies
from knarr.ctl.docker.command import Value, engine_command, for_each_named, names_of
from knarr.ctl.docker.container.config import config_of, limits_of
from knarr.ctl.lib.errors import Failure, fail
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.client.engine.pull import pull, with_default_tag


def integer(text: str, bits: int = 32) -> int:
    """A parameter type for signed integers."""
    if not text.removeprefix("-").isdecimal():
        raise ValueError(f"{text!r} is not a valid integer")
    if abs(int(text)) >= 1 << (bits - 1):
        raise ValueError("the number is too large")
    return int(text)


_many: dict[str, Any] = {"multiple": True}
LIMITS = (
    cli.option("-m", "--memory", default="", metavar="BYTES", help="Memory limit, such as 512m or 1g."),
    cli.option(
        "--memory-swap", default="", metavar="BYTES", help="Limit for memory plus swap, or -1 for unlimited swap."
    ),
    cli.option(
        "--memory-reservation",
        default="",
        metavar="BYTES",
        help="Soft memory limit, which the engine does not enforce.",
    ),
    cli.option("--cpus", default="", metavar="DECIMAL", help="Number of CPUs."),
    cli.option("--cpu-period", type=integer, default=0, metavar="MICROSECONDS", help="Period of the CPU limit."),
    cli.option(
        "--cpu-quota", type=integer, default=0, metavar="MICROSECONDS", help="CPU time allowed per --cpu-period."
    ),
    cli.option("-c", "--cpu-shares", type=integer, default=0, help="CPU shares (relative weight)."),
    cli.option("--cpuset-cpus", default="", metavar="CPUS", help="CPUs in which to allow execution: 0-3, 0,1."),
    cli.option("--cpuset-mems", default="", metavar="NODES", help="Memory nodes in which to allow execution."),
    cli.option("--pids-limit", type=integer, metavar="N", help="Maximum number of processes; -1 for unlimited."),
    cli.option("--restart", metavar="POLICY", help="Restart policy: no, on-failure[:RETRIES], always, unless-stopped."),
)
"""The resource limit and restart flags, which are shared by ``create``, ``run`` and ``update``."""
OPTIONS = (
    cli.option("--name", default="", help="Name of the container; random by default."),
    cli.option("-p", "--publish", **_many, metavar="[[IP:]HOST:]PORT[/PROTO]", help="Publish a port on the host."),
    cli.option("-P", "--publish-all", is_flag=True, help="Publish all exposed ports on random ports."),
    cli.option("--expose", **_many, metavar="PORT[/PROTO]", help="Expose a port, to be published with -P."),
    cli.option("-i", "--interactive", is_flag=True, help="Keep STDIN open even if not attached."),
    cli.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY."),
    cli.option("--rm", "auto_remove", is_flag=True, help="Remove the container and its anonymous volumes on exit."),
    cli.option("-e", "--env", **_many, metavar="NAME[=VALUE]", help="Set an environment variable."),
    cli.option("--env-file", **_many, type=cli.PATH, metavar="FILE", help="Read environment variables from a file."),
    cli.option("-v", "--volume", **_many, metavar="[SOURCE:]TARGET[:ro]", help="Bind mount a path or a volume."),
    cli.option("--volumes-from", **_many, metavar="CONTAINER[:ro]", help="Mount the volumes of another container."),
    cli.option("--mount", **_many, metavar="type=...,src=...,dst=...", help="Attach a bind, volume or tmpfs mount."),
    cli.option("--tmpfs", **_many, metavar="TARGET[:OPTIONS]", help="Mount a tmpfs directory."),
    cli.option("-u", "--user", default="", metavar="USER[:GROUP]", help="User and group, by name or ID."),
    cli.option("--group-add", **_many, metavar="GROUP", help="Additional groups to join."),
    cli.option("-w", "--workdir", default="", metavar="DIR", help="Working directory inside the container."),
    *LIMITS,
    cli.option("--ulimit", **_many, metavar="NAME=SOFT[:HARD]", help="Set a ulimit, such as nofile=1024:2048."),
    cli.option("--shm-size", default="", metavar="BYTES", help="Size of /dev/shm [64m]."),
    cli.option("--oom-score-adj", type=integer, default=0, metavar="N", help="OOM score adjustment, -1000 to 1000."),
    cli.option("--init", is_flag=True, help="Run an init process that forwards signals and reaps processes."),
    cli.option("--entrypoint", metavar="PROGRAM", help='Override the image\'s entrypoint; "" for none.'),
    cli.option(
        "--network",
        "--net",
        **_many,
        metavar="NETWORK",
        help="Network to connect to: bridge, host, none, container:NAME, or a network's name.",
    ),
    cli.option("--network-alias", "--net-alias", **_many, metavar="NAME", help="Add an alias on the first network."),
    cli.option("--ip", default="", help="IPv4 address on the first network."),
    cli.option("--ip6", default="", help="IPv6 address on the first network."),
    cli.option("--mac-address", default="", metavar="MAC", help="MAC address on the first network."),
    cli.option(
        "--link", **_many, metavar="CONTAINER[:ALIAS]", help="Make another container reachable by its name or ALIAS."
    ),
    cli.option("--add-host", **_many, metavar="HOST:IP", help="Add a line to /etc/hosts; IP may be host-gateway."),
    cli.option("--pid", default="", metavar="MODE", help="Share the PID namespace: host or container:NAME."),
    cli.option("--ipc", default="", metavar="MODE", help="IPC namespace: private, shareable, host or container:NAME."),
    cli.option("--uts", default="", metavar="host", help="Share the host's UTS namespace."),
    cli.option("--cgroupns", default="", metavar="host|private", help="Cgroup namespace to use."),
    cli.option("--userns", default="", metavar="MODE", help="User namespace: host, or keep-id[:uid=N,gid=N]."),
    cli.option("-h", "--hostname", default="", help="Host name of the container; its ID by default."),
    cli.option("--domainname", default="", metavar="DOMAIN", help="Domain name of the container."),
    cli.option("--dns", **_many, metavar="IP", help="DNS servers."),
    cli.option("--dns-search", **_many, metavar="DOMAIN", help="DNS search domains."),
    cli.option("--dns-option", "--dns-opt", **_many, metavar="OPTION", help="DNS options."),
    cli.option("--label-file", **_many, type=cli.PATH, metavar="FILE", help="Read labels from a file."),
    cli.option("-l", "--label", **_many, metavar="NAME[=VALUE]", help="Set a label."),
    cli.option("--read-only", is_flag=True, help="Mount the root file system as read only."),
    cli.option("--cap-add", **_many, metavar="CAP", help="Add a capability, or ALL."),
    cli.option("--cap-drop", **_many, metavar="CAP", help="Drop a capability, or ALL."),
    cli.option("--privileged", is_flag=True, help="Give extended privileges to this container."),
    cli.option(
        "--security-opt",
        **_many,
        metavar="OPTION",
        help="Set a security option, such as no-new-privileges, seccomp=unconfined or seccomp=FILE.",
    ),
    cli.option("--sysctl", **_many, metavar="NAME=VALUE", help="Namespaced kernel parameters."),
    cli.option("--device", **_many, metavar="HOST[:INSIDE[:rwm]]", help="Add a host device by its path or CDI name."),
    cli.option("--device-cgroup-rule", **_many, metavar="RULE", help="Allow devices by number, as in 'c 188:* rwm'."),
    cli.option("--cgroup-parent", default="", metavar="CGROUP", help="Parent of the container's cgroup."),
    cli.option("--runtime", default="", metavar="NAME", help="Name of the OCI runtime, as 'docker info' lists it."),
    cli.option("--annotation", **_many, metavar="NAME=VALUE", help="Pass an annotation to the runtime."),
    cli.option("--gpus", **_many, metavar="all|N|device=ID", help="Add the host's GPUs."),
    cli.option("--log-driver", default="", metavar="json-file|local|none", help="Logging driver."),
    cli.option("--log-opt", **_many, metavar="max-size=SIZE|max-file=N", help="Log options: max-size and max-file."),
    cli.option("--health-cmd", default="", metavar="COMMAND", help="Shell command that checks the health."),
    cli.option("--health-interval", default="", metavar="DURATION", help="Time between checks [30s]."),
    cli.option("--health-timeout", default="", metavar="DURATION", help="Timeout of one check [30s]."),
    cli.option(
        "--health-retries",
        type=integer,
        default=0,
        metavar="N",
        help="Consecutive failed checks after which the container is unhealthy [3].",
    ),
    cli.option(
        "--health-start-period",
        default="",
        metavar="DURATION",
        help="Initial period during which failed health checks do not count.",
    ),
    cli.option("--health-start-interval", default="", metavar="DURATION", help="Check interval during startup [5s]."),
    cli.option("--no-healthcheck", is_flag=True, help="Disable the image's health check."),
    cli.option("--stop-signal", default="", metavar="SIGNAL", help="Signal to stop the container."),
    cli.option(
        "--stop-timeout",
        type=lambda text: integer(text, bits=64),
        default=10,
        metavar="SECONDS",
        help="Seconds to wait for the container to stop before killing it [10].",
    ),
    cli.option(
        "--pull",
        type=cli.choice("always", "missing", "never"),
        default="missing",
        help="Pull the image before creating.",
    ),
    cli.option("-q", "--quiet", is_flag=True, help="Suppress the output of a pull."),
    cli.option(
        "--platform", default="", envvar=PLATFORM, metavar="OS/ARCH", help="Platform of the image [the host's]."
    ),
    cli.option("--cidfile", type=cli.PATH, metavar="FILE", help="Write the container's id to FILE."),
)


@engine_command("create", options_first=True)
@cli.options(*OPTIONS)
@cli.argument("image")
@cli.argument("words", nargs=-1, metavar="[COMMAND] [ARG...]")
def create(client: Client, **options: Value) -> None:
    """Create a container without starting it, and print its id."""
    cli.echo(create_container(client, options))


def create_container(client: Client, values: dict[str, Any], guard: Callable[[Callable[[], str]], str] = call) -> str:
    """Create a container from parsed command-line options, pulling its image if needed, and return its ID.

    ``guard`` wraps the create request, so that the caller can remove the container after an interrupt.
    """
    config = config_of(values)
    config["Env"] = with_proxies(config.get("Env"))
    cidfile: Path | None = values["cidfile"]
    if cidfile and cidfile.exists():
        fail(f"container ID file found, make sure the other container isn't running or delete {cidfile}")
    if cidfile and not cidfile.parent.is_dir():
        fail(f"--cidfile {cidfile}: there is no directory {cidfile.parent}")
    if values["pull"] == "always":
        _pull(client, values)

    def request() -> str:
        created = client.create("/containers/create", config, name=values["name"], platform=values["platform"])
        for warning in created["Warnings"] or ():
            cli.echo(f"WARNING: {warning}", err=True)
        if cidfile:
            cidfile.write_text(created["Id"])
        return created["Id"]

    try:
        return guard(request)
    except DaemonError as err:
        if not _is_image_missing(err):
            raise
        if values["pull"] != "missing":
            with hints.with_similar_image(client, values["image"]):
                raise
    _pull(client, values)
    return guard(request)


def _is_image_missing(err: DaemonError) -> bool:
    """Whether the engine lacks the image, or its platform.

    The Engine API has the same status for a missing network or container, so only the text tells them apart.
    """
    return str(err).startswith(("No such image", "image with reference"))


def _pull(client: Client, values: dict[str, Any]) -> None:
    if values["pull"] == "missing" and not values["quiet"]:
        cli.echo(f"Unable to find image '{with_default_tag(values['image'])}' locally", err=True)
    pull(client, values["image"], values["platform"], values["quiet"])


@engine_command("update")
@names_of
@cli.options(*LIMITS)
def update(client: Client, names: tuple[str, ...], **options: Value) -> None:
    """Update the resource limits and restart policy of containers. Other settings are unchanged."""
    if not (changes := limits_of(options)):
        cli.echo("you must provide one or more flags when using this command", err=True)
        raise Failure(1)

    def update_one(name: str) -> None:
        for warning in client.post(f"{path_of(name)}/update", changes).get("Warnings") or ():
            cli.echo(f"WARNING: {warning}", err=True)

    for_each_named(names, update_one)
