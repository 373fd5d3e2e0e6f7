"""Docker's settings for the connection to a daemon. ``docker`` follows them, while ``ctl`` only warns about them.

Source: docs.docker.com, "Docker contexts", and the files that ``docker context create`` writes.
"""

import os
lazy import json
lazy from contextlib import suppress
lazy from hashlib import sha256
lazy from pathlib import Path

from knarr.ctl.client.images.credentials import docker_config_file, read_config, warn_once
from knarr.ctl.lib.errors import CtlError
lazy from knarr.storage.files import replace_file, replacing
lazy from knarr.storage.moved_paths import rewrite_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# ruff: noqa: PTH120
# Importing pathlib takes longer than most commands that need this module.

DEFAULT_HOST = "unix:///var/run/docker.sock"


def context_file(name: str, store: str = "meta", file: str = "meta.json") -> str:
    """The path of the file that describes a context. The store "tls" has the context's certificates."""
    return f"{os.path.dirname(docker_config_file())}/contexts/{store}/{sha256(os.fsencode(name)).hexdigest()}/{file}"


def host_of(name: str) -> str:
    """Return the engine's address in a stored Docker context. Raises CtlError."""
    try:
        return str(read_config(context_file(name))["Endpoints"]["docker"]["Host"])
    except (KeyError, TypeError) as err:
        raise CtlError(f"context \"{name}\": context not found; 'docker context ls' lists the contexts") from err


def selects(name: str, engine_socket: str) -> bool:
    """Return whether the Docker context ``name`` exists and points to ``engine_socket``."""
    try:
        host = (os.environ.get("DOCKER_HOST") or DEFAULT_HOST) if name == "default" else host_of(name)
    except CtlError:
        return False
    scheme, _, path = host.partition("://")
    return scheme == "unix" and os.path.realpath(path) == os.path.realpath(engine_socket)


def change_config(path: str, change: Callable[[dict[str, Any]], object]) -> None:
    """Update Docker's config file or a credentials file atomically, with its owner and the mode 0600."""
    config = read_config(path)
    change(config)
    file = Path(path).resolve()  # it may be a symbolic link, for example into a repository of settings
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        owner = (file if file.exists() else file.parent).stat()
        with replacing(file, 0o600, shared=True) as out:
            out.write(json.dumps(config, indent="\t", ensure_ascii=False).encode() + b"\n")
            out.flush()
            os.fchown(out.fileno(), owner.st_uid, owner.st_gid)
    except OSError as err:
        raise CtlError(f"cannot write {path}: {err.strerror or err}") from err


def describe_context(name: str, host: str, description: str) -> dict[str, Any]:
    """Return the content of a context's file."""
    metadata = {"Description": description} if description else {}
    return {"Name": name, "Metadata": metadata, "Endpoints": {"docker": {"Host": host, "SkipTLSVerify": False}}}


def write_context(name: str, host: str, description: str = "knarr") -> None:
    """Create or replace a Docker context. Raises OSError."""
    file = Path(context_file(name))
    file.parent.mkdir(parents=True, exist_ok=True)
    replace_file(file, json.dumps(describe_context(name, host, description)))


def redirect_contexts(old_socket: str, new_socket: str) -> None:
    """Point the Docker contexts that use ``old_socket`` at ``new_socket``, after the state directory has moved."""

    def edit(context: dict[str, dict[str, dict[str, str]]]) -> object:
        endpoint = context["Endpoints"]["docker"]
        if endpoint["Host"] == f"unix://{old_socket}":
            endpoint["Host"] = f"unix://{new_socket}"
        return context

    with suppress(OSError):  # the cluster works without them
        for file in Path(docker_config_file()).parent.glob("contexts/meta/*/meta.json"):
            if file.lstat().st_uid == os.geteuid():  # with sudo, the new file would belong to root
                rewrite_json(file, edit)


def warn_about_ignored_settings(engine_socket: str) -> None:
    """Warn if Docker is configured to use another context or extra HTTP headers, because ctl ignores both."""
    if (name := os.environ.get("DOCKER_CONTEXT")) and not selects(name, engine_socket):
        warn_once(f"DOCKER_CONTEXT={name} is ignored, because ctl always uses its own engine: unset it, or use docker")
    try:
        headers = read_config(docker_config_file()).get("HttpHeaders")
    except CtlError:  # the commands that need the file report that it is damaged
        return
    # Old versions of docker have saved their User-Agent in every file.
    if isinstance(headers, dict) and any(header.lower() != "user-agent" for header in headers):
        warn_once(f"{docker_config_file()}: HttpHeaders is ignored, because ctl connects to its engine directly")
