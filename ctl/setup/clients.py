"""Points Docker's client and its libraries at knarr's engine, in the places where they look without a variable."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.images.credentials import docker_config_file, read_config
from knarr.ctl.client.images.docker_contexts import change_config, context_file, selects, write_context
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.host.docker_socket import DEFAULT_SOCKET
from knarr.ctl.local.trust.stores import ADMIN_PATH
from knarr.ctl.setup.record import Entry, Record

CONTEXT = "knarr"
CURRENT = "currentContext"


def other_engine(record: Record, socket: str) -> str:
    """Return why Docker's clients belong to another engine than the one at ``socket``, or an empty string."""
    own = {entry.path for entry in record.entries}
    if dockerd := shutil.which("dockerd", path=os.pathsep.join([*os.get_exec_path(), ADMIN_PATH])):
        return f"{dockerd} is installed"
    if os.environ.get("DOCKER_HOST") and not selects("default", socket):
        return "DOCKER_HOST is set"
    name = os.environ.get("DOCKER_CONTEXT") or read_config(docker_config_file()).get(CURRENT) or "default"
    if name != "default" and not selects(name, socket) and context_file(name) not in own:
        return f"the Docker context {name} is selected"
    for path in (DEFAULT_SOCKET, *_user_sockets()):
        is_usable = os.access(path, os.W_OK) or (path != DEFAULT_SOCKET and os.path.lexists(path))
        if is_usable and str(path) not in own and path.resolve() != Path(socket).resolve():
            return f"{path} belongs to another engine"
    return ""


def point(record: Record, socket: str) -> Iterator[str]:
    """Lead the clients to ``socket``, and yield a sentence for each way. Raises OSError and CtlError."""
    if not rootless_user() and os.access(DEFAULT_SOCKET.parent, os.W_OK) and _link(record, DEFAULT_SOCKET, socket):
        yield f"Docker's clients and libraries find the engine at {DEFAULT_SOCKET}."
        return
    if linked := [str(path) for path in _user_sockets() if _link(record, path, socket)]:
        yield f"Docker's libraries find the engine at {' and '.join(linked)}."
    if not Path(context_file(CONTEXT)).exists():
        record.add(Entry("context", context_file(CONTEXT), socket))
        write_context(CONTEXT, f"unix://{socket}")
    if not selects(CONTEXT, socket):
        yield f"Kept the Docker context {CONTEXT}, which leads to another engine."
        return
    config = docker_config_file()
    if read_config(config).get(CURRENT) != CONTEXT:
        if not os.path.lexists(config):
            record.add(Entry("config", config))
        record.add(Entry("selection", config))
        change_config(config, lambda settings: settings.update({CURRENT: CONTEXT}))
    yield f"The Docker context {CONTEXT} leads to the engine, and is selected in {config}."


def _user_sockets() -> list[Path]:
    """Return where dockerode and Testcontainers look for a rootless Docker."""
    runtime = os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{rootless_user()}"
    return [Path.home() / ".docker/run/docker.sock", *([Path(runtime, "docker.sock")] * os.access(runtime, os.W_OK))]


def _link(record: Record, path: Path, socket: str) -> bool:
    """Create a link to the engine unless the name is taken, and return whether the name leads there."""
    if not os.path.lexists(path):
        record.add(Entry("link", str(path), socket))
        path.symlink_to(socket)
    return path.resolve() == Path(socket).resolve()


def withdraw(entry: Entry) -> str:
    """Undo an entry of :func:`point`, unless the user has changed its object. Return a sentence, or an empty string."""
    path = Path(entry.path)
    if entry.kind == "selection":
        if read_config(entry.path).get(CURRENT) != CONTEXT:
            return ""
        change_config(entry.path, lambda settings: settings.pop(CURRENT))
        return f"The Docker context {CONTEXT} is no longer selected."
    is_unchanged = False
    with suppress(OSError, ValueError, LookupError, TypeError):
        match entry.kind:
            case "link":
                is_unchanged = str(path.readlink()) == entry.socket
            case "context":
                is_unchanged = json.loads(path.read_bytes())["Endpoints"]["docker"]["Host"] == f"unix://{entry.socket}"
            case "config":
                is_unchanged = not any(json.loads(path.read_bytes()).values())
    if is_unchanged:
        path.unlink()
    return f"Removed {path}." * is_unchanged
