"""Orders the writes of manifests that contain both a CustomResourceDefinition and objects of its kind."""

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from knarr.control.api.kinds import by_message
from knarr.control.client import Client, errors

if TYPE_CHECKING:
    from knarr.control.api.serialization.documents import Manifest

DEFINITION = "CustomResourceDefinition"
ESTABLISHED_S = 30
POLL_S = 0.05


def definitions_first(manifests: Sequence[Manifest]) -> list[Manifest]:
    """Reorder manifests so that each CRD comes before the first object of its kind."""
    positions: dict[str, int] = {}
    for position, manifest in enumerate(manifests):
        positions.setdefault(_definition_of(manifest.obj), position)

    def key(position: int) -> tuple[int, int]:
        obj = manifests[position].obj
        first_use = positions.get(obj.metadata.name, position) if by_message(obj).kind == DEFINITION else position
        return (first_use, 0) if first_use < position else (position, 1)

    return [manifests[position] for position in sorted(range(len(manifests)), key=key)]


class NewDefinitions:
    """Tracks the CRDs that a command has just written, so that it can wait until their kinds are served."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._pending: dict[str, type[Any]] = {}

    def note(self, obj: Message, name: str) -> None:
        """Remember a written object if it is a CRD."""
        if by_message(obj).kind == DEFINITION:
            self._pending[name] = type(obj)

    async def wait_for_kind(self, obj: Message) -> None:
        """Wait until the object's CRD is established, if this command just wrote that CRD.

        A timeout is not an error.
        """
        name = _definition_of(obj)
        if (message := self._pending.pop(name, None)) is None:
            return
        deadline = time.monotonic() + ESTABLISHED_S
        while time.monotonic() < deadline:
            try:
                conditions = (await self._client.get(message, name)).status.conditions
            except errors.NotFound, errors.Forbidden:
                return
            statuses = {condition.type: condition.status for condition in conditions}
            if statuses.get("Established") == "True" or statuses.get("NamesAccepted") == "False":
                return
            time.sleep(POLL_S)  # noqa: ASYNC251 (these commands run without an event loop)


def _definition_of(obj: Message) -> str:
    kind = by_message(obj)
    return f"{kind.plural}.{kind.group}"
