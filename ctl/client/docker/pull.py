"""Pulls an image through the engine, and shows the progress on stderr."""

import sys
from types import SimpleNamespace
from typing import Any

from ctl.client.docker.engine import Client
from ctl.lib.console.progress import Transfer

STATES = {"Downloading": "downloading", "Extracting": "unpacking"}
"""Maps the API's layer states to those of ``Transfer``."""


def pull(client: Client, image: str, platform: str = "", quiet: bool = False) -> None:
    """Pull an image with the runtime's credentials. Raises DaemonError."""
    display = Transfer(sys.stderr, quiet)
    for message in client.open("POST", "/images/create", fromImage=with_default_tag(image), platform=platform).lines():
        display.show(_progress(message))


def with_default_tag(image: str) -> str:
    """Pure: add ``:latest`` to a name without a tag or digest, for which the API would pull all tags."""
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"


def _progress(message: dict[str, Any]) -> SimpleNamespace:
    """A message of the API in the form of the runtime's ``Progress``."""
    status, detail = message.get("status", ""), message.get("progressDetail")
    if detail is None:
        return SimpleNamespace(text=status, id="")
    return SimpleNamespace(
        text="",
        id=f"sha256:{message['id']}",
        status=STATES.get(status, status),
        current_bytes=detail.get("current", 0),
        total_bytes=detail.get("total", 0),
    )
