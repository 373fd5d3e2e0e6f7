"""Looks up paths in a container through the Docker API's archive endpoint."""

import base64
import json
import posixpath
from collections.abc import Iterable
from contextlib import suppress

from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.container_paths import Found

GO_DIRECTORY = 1 << 31
"""The bit that marks a directory in the Docker API's file modes (Go's ``fs.ModeDir``)."""


class ContainerFiles:
    """Looks up files in a container. ``container_path`` is the container's API path, ``/containers/NAME``."""

    def __init__(self, client: Client, container_path: str) -> None:
        self.client = client
        self.url = f"{container_path}/archive"

    def find(self, path: str, follow: bool = True) -> tuple[str, Found]:
        """Return the path and its file type. With ``follow``, describe a symlink's target. Raises DaemonError."""
        try:
            with self.client.open("HEAD", self.url, path=path) as response:
                info = json.loads(base64.b64decode(response.headers["x-docker-container-path-stat"]))
        except DaemonError as err:
            if err.status != 404:
                # A response to HEAD has no body. GET fails in the same way, and includes the engine's reason.
                self.client.open("GET", self.url, path=path).close()
                raise DaemonError(f"cannot look up {path} in the container: try again", status=err.status) from err
            return path, Found.NOTHING
        if info["linkTarget"]:
            return self.find(info["linkTarget"], follow=False) if follow else (path, Found.LINK)
        return path, Found.DIRECTORY if info["mode"] & GO_DIRECTORY else Found.FILE

    def probe(self, paths: Iterable[str]) -> dict[str, Found]:
        """Return the file type at each path in the container, leaving out the paths that cannot be looked up."""
        found: dict[str, Found] = {}
        for path in sorted(paths):
            if found.get(posixpath.dirname(path)) in (Found.NOTHING, Found.FILE):
                found[path] = Found.NOTHING
                continue
            with suppress(DaemonError):
                _, found[path] = self.find(path, follow=False)
        return found

    def resolve_directory(self, path: str) -> str:
        """Return the path of a directory without any symlinks, or "" if ``path`` does not lead to a directory."""
        real_path = "/"
        for name in filter(None, path.split("/")):  # the engine reports a link only in the last component
            try:
                real_path, kind = self.find(posixpath.join(real_path, name))
            except DaemonError:
                return ""
            if kind is not Found.DIRECTORY:
                return ""
        return real_path
