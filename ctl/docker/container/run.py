"""Implements ``ctl container run``, ``start``, ``attach`` and ``exec``."""

from functools import partial

from knarr.ctl.client.engine import hints, streams
from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.docker import flags
from knarr.ctl.docker.command import RUN_ERROR_EXIT_CODE, Value, engine_command, for_each_named, names_of
from knarr.ctl.docker.container.create import OPTIONS, create_container
from knarr.ctl.lib.errors import Failure, fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored

detach_keys = cli.option(
    "--detach-keys",
    "keys",
    default="",
    metavar="KEYS",
    help=f"Key sequence for detaching from the container [detachKeys of config.json, or {streams.DETACH_KEYS}].",
)
sig_proxy = cli.option("--sig-proxy/--no-sig-proxy", default=True, help="Forward signals to the process.")


@engine_command("run", RUN_ERROR_EXIT_CODE, options_first=True)
@cli.option("-d", "--detach", is_flag=True, help="Run in the background and print the container's id.")
@cli.options(detach_keys, sig_proxy, *OPTIONS)
@cli.argument("image")
@cli.argument("words", nargs=-1, metavar="[COMMAND] [ARG...]")
def run(
    client: Client,
    keys: str,
    sig_proxy: bool,
    attach: tuple[str, ...] = cli.option(
        "-a",
        "--attach",
        multiple=True,
        type=cli.Choice(("stdin", "stdout", "stderr"), ignores_case=True),
        metavar="STREAM",
        help="Accepted for compatibility; --detach and --interactive select the streams.",
    ),
    **options: Value,
) -> None:
    """Create and run a container from an image, pulling the image if necessary.

    Exits with the command's exit code; 125 for a runtime error, 126 if the command cannot be invoked, and 127 if it is
    not found.

    \b
        ctl container run --name web -p 8080:8080 -d kubia
        ctl container run --rm -it busybox sh
    """
    selected = set() if options["detach"] else {"stdout", "stderr", *(["stdin"] if options["interactive"] else [])}
    warn_ignored(
        "in ctl: --detach and --interactive select the streams", {"--attach": attach and {*attach} != selected}
    )
    keys = streams.detach_keys(keys)
    hint = partial(hints.misplaced_flag, run, options["words"], "image")
    streams.require_terminal(options["interactive"] and not options["detach"], options["tty"])
    with streams.removed_if_interrupted(client, options["auto_remove"]) as create:
        container_id = create_container(client, {**options, "console_size": streams.console_size()}, create)
        if options["detach"]:
            cli.echo(container_id)  # like docker, even if the container cannot start
            streams.start_container(client, container_id, hint=hint)
        elif code := streams.attach(
            client, container_id, options["interactive"], keys, sig_proxy, start=True, hint=hint
        ):
            raise Failure(code)


@engine_command("start")
@names_of
@detach_keys
def start(
    client: Client,
    names: tuple[str, ...],
    keys: str,
    attach: bool = cli.option("-a", "--attach", help="Attach STDOUT and STDERR, and forward signals."),
    interactive: bool = cli.option("-i", "--interactive", help="Attach STDIN."),
) -> None:
    """Start created or stopped containers. They keep their files, but their addresses may change."""
    if not (attach or interactive):
        for_each_named(names, lambda name: client.post(f"{path_of(name)}/start"))
    elif len(names) > 1:
        fail("you cannot start and attach multiple containers at once")
    elif code := streams.attach(client, names[0], interactive, keys, start=True):
        raise Failure(code)


@engine_command("attach")
@cli.options(detach_keys, sig_proxy)
def attach(
    client: Client,
    keys: str,
    sig_proxy: bool,
    name: str = cli.argument(metavar="CONTAINER"),
    no_stdin: bool = cli.option("--no-stdin", help="Do not attach STDIN."),
) -> None:
    """Attach to a running container's main process. Earlier output is in its logs."""
    attach_to(client, name, keys, sig_proxy, no_stdin)


def attach_to(client: Client, name: str, keys: str, sig_proxy: bool, no_stdin: bool) -> None:
    """Attach to a container until it exits or the user detaches. Raises Failure with a nonzero exit code."""
    container = client.inspect_container(path_of(name))
    if not container["State"]["Running"] or container["State"]["Restarting"]:
        raise DaemonError("You cannot attach to a stopped container, start it first")
    if container["State"]["Paused"]:
        raise DaemonError("You cannot attach to a paused container, unpause it first")
    streams.require_terminal(container["Config"]["OpenStdin"] and not no_stdin, container["Config"]["Tty"])
    if code := streams.attach(client, name, not no_stdin, keys, sig_proxy):
        raise Failure(code)
    if code is None:
        cli.echo("read escape sequence", err=True)


@engine_command("exec", options_first=True)
@cli.option("-i", "--interactive", is_flag=True, help="Keep STDIN open.")
@cli.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")
@cli.option("-e", "--env", multiple=True, metavar="NAME[=VALUE]", help="Set an environment variable.")
@cli.option("--env-file", multiple=True, type=cli.PATH, metavar="FILE", help="Read environment variables from a file.")
@cli.option("-w", "--workdir", default="", metavar="DIR", help="Working directory.")
@cli.option("-u", "--user", default="", metavar="USER[:GROUP]", help="User and group, by name or ID.")
@cli.option("--privileged", is_flag=True, help="Give the command all capabilities.")
@detach_keys
@cli.argument("words", nargs=-1, required=True, metavar="COMMAND [ARG...]")
def exec_(
    client: Client,
    keys: str,
    detach: bool = cli.option("-d", "--detach", help="Run the command in the background."),
    name: str = cli.argument(metavar="CONTAINER"),
    **options: Value,
) -> None:
    """Run a command in a running container, and exit with its exit code.

    The exit code is 126 if the command cannot be invoked, and 127 if it is not found.
    """
    if options["workdir"] and not options["workdir"].startswith("/"):
        fail(f"the working directory '{options['workdir']}' is invalid, it needs to be an absolute path")
    streams.parse_detach_keys(keys)
    streams.require_terminal(options["interactive"] and not detach, options["tty"])
    config = {
        "Cmd": options["words"],
        "Tty": options["tty"],
        "AttachStdin": options["interactive"],
        "Env": flags.parse_env(options["env"], options["env_file"]),
        "User": options["user"],
        "WorkingDir": options["workdir"],
        "Privileged": options["privileged"],
        "DetachKeys": keys,
    }
    hint = partial(hints.misplaced_flag, exec_, options["words"], "container's name")
    if code := streams.execute(client, name, config, detach, hint):
        raise Failure(code)
