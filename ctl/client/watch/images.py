"""Looks up the images that an edit loop builds, and removes those that it has replaced."""

import json
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, NamedTuple

from ctl.client.context import Context
from ctl.client.images.client import images_at, pb
from ctl.lib.errors import CtlError, RpcErrorTranslator
from knarr.rpc.blocking_client import run_blocking


class Image(NamedTuple):
    """An image of the node's store. ``user`` is the user of its containers, or empty for root."""

    id: str
    user: str


class Images:
    """The node's image store."""

    def __init__(self, context: Context) -> None:
        self._context, self._endpoint = context, context.ensure_runtime()
        self._built: dict[str, str] = {}
        self._replaced: set[str] = set()

    def find(self, name: str) -> Image | None:
        """The image with this name; None if it cannot be found."""
        with suppress(CtlError), RpcErrorTranslator(self._endpoint):
            response = run_blocking(_result(images_at(self._endpoint).Inspect(pb.InspectRequest(image=name))))
            return Image(response.image.id, (json.loads(response.config).get("config") or {}).get("User") or "")
        return None

    def record_build(self, name: str) -> None:
        """Remember that this process built the image ``name``."""
        if image := self.find(name):
            self._replaced.add(self._built.get(name, image.id))
            self._built[name] = image.id
            self._replaced -= {*self._built.values()}

    def prune(self) -> None:
        """Remove the images that this process built and replaced, unless they have another name or a container."""
        for endpoint in (self._endpoint, *self._context.neighbours()) if self._replaced else ():
            with suppress(CtlError), RpcErrorTranslator(endpoint):
                run_blocking(_result(images_at(endpoint).Prune(pb.PruneRequest(images=sorted(self._replaced)))))
        self._replaced = set(filter(self.find, self._replaced))


async def _result(call: Awaitable[Any]) -> Any:
    return await call
