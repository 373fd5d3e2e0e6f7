"""Parses the values of the flags for builds."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.ctl.lib.errors import CtlError
from knarr.storage.user_files import read_file

if TYPE_CHECKING:
    pass


def read_build_args(texts: Iterable[str]) -> dict[str, str]:
    """Parse ``--build-arg`` values. A bare name is read from the environment, and as in Docker, left out if unset."""
    parts = (text.partition("=") for text in texts)
    return {
        name: value if equals else os.environ[name] for name, equals, value in parts if equals or name in os.environ
    }


def parse_context(text: str) -> tuple[str, str]:
    """Split ``NAME=SOURCE``. Raises CtlError."""
    name, _, source = text.partition("=")
    if not name or not source:
        raise CtlError(f"--build-context {text}: write NAME=DIR, NAME=URL or NAME=IMAGE")
    return name, source


def read_secret(text: str) -> tuple[str, bytes]:
    """Parse a ``--secret`` value, and return the secret's ID and content.

    Without ``src`` or ``env``, the ID is used as the name of an environment variable or else a file.
    """
    fields = dict(part.partition("=")[::2] for part in text.split(","))
    name = fields.pop("id", "")
    source = fields.pop("src", fields.pop("source", ""))
    variable = fields.pop("env", "" if source or name not in os.environ else name)
    fields.pop("type", "")
    if not name or fields:
        raise CtlError(f"--secret {text}: write id=NAME,src=FILE or id=NAME,env=VARIABLE")
    if variable:
        if variable not in os.environ:
            raise CtlError(f"--secret {text}: {variable} is not set in the environment")
        return name, os.environ[variable].encode("utf-8", "surrogateescape")
    try:
        return name, read_file(source or name)
    except OSError as err:
        raise CtlError(f"--secret {text}: cannot read {source or name}: {err.strerror}") from err


def read_agent(text: str) -> tuple[str, str]:
    """Parse an ``--ssh`` value into (ID, socket path). The default socket is $SSH_AUTH_SOCK. Raises CtlError."""
    name, equals, path = text.partition("=")
    path = path if equals else os.environ.get("SSH_AUTH_SOCK", "")
    if not name or not path:
        raise CtlError(
            f"--ssh {text}: there is no SSH_AUTH_SOCK in the environment: start an agent, or write ID=SOCKET"
        )
    socket_path = Path(path).absolute()
    if socket_path.is_socket():
        return name, str(socket_path)
    hint = ": add keys to an agent with ssh-add, and specify its socket" if socket_path.is_file() else ""
    raise CtlError(f"--ssh {text}: {path} is not a socket{hint}")
