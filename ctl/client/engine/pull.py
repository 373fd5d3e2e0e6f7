"""Pulls or pushes an image through the engine, and shows the progress."""

import json
import sys
from base64 import urlsafe_b64encode
from types import SimpleNamespace
from typing import TYPE_CHECKING, TextIO

from knarr.ctl.client.engine.api import Client, Response
from knarr.ctl.client.engine.hints import with_similar_image
from knarr.ctl.client.images.credentials import find_login
from knarr.ctl.lib.console.progress import Transfer
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

if TYPE_CHECKING:
    from knarr.containers.docker_responses import JsonMessage

STATES = {"Downloading": "downloading", "Extracting": "unpacking"}
"""Maps the Docker API's layer states to the states of ctl's progress display."""


def pull(client: Client, image: str, platform: str = "", quiet: bool = False, out: TextIO | None = None) -> None:
    """Pull an image, using the user's stored registry credentials if there are any. Raises DaemonError."""
    query = {"fromImage": with_default_tag(image), "platform": platform}
    with with_similar_image(client, image):
        _show(client.open("POST", "/images/create", None, _auth_headers(image), **query), quiet, out)


def push(client: Client, image: str, quiet: bool = False, out: TextIO | None = None) -> None:
    """Push one image tag, using the user's stored registry credentials if there are any. Raises DaemonError."""
    repository, _, tag = with_default_tag(image).rpartition(":")
    headers = _auth_headers(image) or {"X-Registry-Auth": "e30="}  # dockerd needs the header, so this is "{}"
    _show(client.open("POST", f"/images/{repository}/push", None, headers, tag=tag), quiet, out)


def _show(response: Response, quiet: bool, out: TextIO | None) -> None:
    """Show the progress on ``out`` or stderr. As in Docker, only a terminal shows the transferred bytes."""
    out = out or sys.stderr
    display = Transfer(out, quiet)
    for message in response.lines():
        if out.isatty() and message.get("progressDetail") is not None and "id" in message:
            display.show(_progress(message))
        elif "status" in message and not message.get("progressDetail"):
            text = ": ".join(filter(None, (message.get("id"), message["status"])))
            display.show(SimpleNamespace(text=text, id=""))


def _auth_headers(image: str) -> dict[str, str]:
    """Return the X-Registry-Auth header for an image. Unreadable credentials only cause a warning."""
    try:
        login = find_login(image)
    except CtlError as err:
        cli.echo(f"warning: {err}", err=True)
        return {}
    if login is None:
        return {}
    config = {name.replace("_", ""): value for name, value in vars(login).items()}
    return {"X-Registry-Auth": urlsafe_b64encode(json.dumps(config).encode()).decode()}


def with_default_tag(image: str) -> str:
    """Add ``:latest`` to a name without a tag or digest, because the API would otherwise pull all tags."""
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def _progress(message: JsonMessage) -> SimpleNamespace:
    """Convert a Docker API progress message to the runtime's ``Progress`` format."""
    status = message.get("status", "")
    detail = message.get("progressDetail") or {}
    return SimpleNamespace(
        text="",
        id=f"sha256:{message['id']}",
        status=STATES.get(status, status),
        current_bytes=detail.get("current", 0),
        total_bytes=detail.get("total", 0),
    )
