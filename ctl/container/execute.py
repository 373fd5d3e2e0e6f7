"""``ctl container exec``: runs one more program in a running container."""

import asyncio
import json
from typing import Any

from ctl.console.terminal import raw_terminal
from ctl.container import flags, session
from ctl.container.containers import code_of_failed_start
from ctl.container.errors import DaemonError
from ctl.container.group import REFUSED, container_command
from ctl.container.node import Node
from ctl.container.pausing import refuse_paused
from ctl.container.run import detach_keys, require_terminal
from ctl.cri.stream_client import V4, V5, StreamTLS, connected
from ctl.errors import CtlError, Failure, fail
from ctl.parsing import cli
from knarr.rpc.calls import CallFailed

CANNOT_INVOKE = 126
"""Docker's exit code for a command that may exist, but could not be started."""
EXEC_METADATA = "knarr-exec"
"""Metadata that our runtime understands (cri_runtime/pod/extensions.py)."""
IN_BACKGROUND = '"$0" "$@" </dev/null >/dev/null 2>&1 &'


@container_command("exec", options_first=True)
@cli.option("-i", "--interactive", is_flag=True, help="Keep STDIN open.")
@cli.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")
@cli.option("-d", "--detach", is_flag=True, help="Run the command in the background; needs a shell in the image.")
@cli.option("-e", "--env", multiple=True, metavar="NAME[=VALUE]", help="Set an environment variable.")
@cli.option("--env-file", multiple=True, type=cli.PATH, metavar="FILE", help="Read environment variables from a file.")
@cli.option("-w", "--workdir", default="", metavar="DIR", help="Working directory.")
@cli.option("-u", "--user", default="", metavar="USER[:GROUP]", help="User and group, by name or ID.")
@cli.option("--privileged", is_flag=True, help="Not supported: commands have the container's privileges.")
@detach_keys
@cli.argument("name", metavar="CONTAINER")
@cli.argument("words", nargs=-1, required=True, metavar="COMMAND [ARG...]")
async def exec_(
    node: Node,
    name: str,
    words: tuple[str, ...],
    interactive: bool,
    tty: bool,
    detach: bool,
    user: str,
    privileged: bool,
    detach_keys: str,
    **given: Any,
) -> None:
    """Run a command in a running container, and end with its exit code; 126 and 127 as for run."""
    if privileged:
        fail("--privileged is not supported: a command has its container's privileges; run the container with it")
    keys = flags.parse_detach_keys(detach_keys)
    require_terminal(interactive and not detach, tty)
    container = await node.find(name)
    if not container.is_running:
        raise DaemonError(f"container {container.spec.id} is not running")
    await refuse_paused(node, container, f"Container {name} is paused, unpause the container before exec")
    workdir = flags.parse_workdir(given["workdir"])
    how = {"user": user, "cwd": workdir, "env": flags.parse_env(given["env"], given["env_file"])}
    if metadata := differences(how):
        await node.require_ours("--user, --env or --workdir of exec")
    if detach:
        await _in_background(node, container.cri_id, list(words), metadata)
    elif code := await _joined(node, container.cri_id, list(words), metadata, interactive, tty, keys):
        raise Failure(code)


def differences(how: dict[str, Any]) -> list[tuple[str, str]]:
    """Pure: the metadata that tells how the command is to differ from the container's first process. CRI has no fields
    for that."""
    given = {name: value for name, value in how.items() if value}
    return [(EXEC_METADATA, json.dumps(given))] if given else []


async def _in_background(node: Node, container_id: str, command: list[str], metadata: list[tuple[str, str]]) -> None:
    from protos.cri import runtime_pb2 as pb

    request = pb.ExecSyncRequest(container_id=container_id, cmd=["sh", "-c", IN_BACKGROUND, *command])
    await node.cri.ExecSync(request, metadata=metadata)


async def _joined(
    node: Node,
    container_id: str,
    command: list[str],
    metadata: list[tuple[str, str]],
    stdin: bool,
    tty: bool,
    keys: bytes,
) -> int:
    from protos.cri import runtime_pb2 as pb

    request = pb.ExecRequest(container_id=container_id, cmd=command, tty=tty, stdin=stdin, stdout=True, stderr=not tty)
    try:
        url = (await node.cri.Exec(request, metadata=metadata + session.size_metadata(tty))).url
    except CallFailed as err:
        if err.code != "INVALID_ARGUMENT":
            raise
        raise DaemonError(err.details, CANNOT_INVOKE) from err
    try:
        return asyncio.run(_carry(url, stdin, tty, keys))
    except session.Detached:
        return 0
    except CtlError as err:
        raise _refused(err) from err


async def _carry(url: str, stdin: bool, tty: bool, keys: bytes) -> int:
    async with connected(url, (V5, V4), StreamTLS()) as ws:
        senders = [session.send_input(ws, keys if tty else b"")] if stdin else []
        senders += [session.send_sizes(ws)] if tty else []
        with raw_terminal(0 if tty and stdin else -1):
            return await session.until(session.receive(ws), *senders)


def _refused(err: CtlError) -> Exception:
    text = str(err)
    code = code_of_failed_start(text)
    return DaemonError(text, code if code != REFUSED else CANNOT_INVOKE)
