"""Content negotiation: chooses the format of a response from the media types that the client accepts.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache

from knarr.control.api.errors import ApiError

JSON = "application/json"
YAML = "application/yaml"
PROTOBUF = "application/vnd.kubernetes.protobuf"
ANY = ("*/*", "application/*", "")
ACCEPT_MAX = 2048
"""How many characters of an Accept header are read."""


class NotAcceptable(ApiError):
    """Raised when the Accept header asks only for unsupported response formats."""

    code = 406
    reason = "NotAcceptable"


@dataclass(frozen=True)
class MediaType:
    """A media type and its parameters, as (name, value) pairs."""

    type: str
    parameters: tuple[tuple[str, str], ...] = ()

    def get(self, name: str) -> str:
        """Return a parameter's value, or an empty string if it is missing."""
        return dict(self.parameters).get(name, "")


def parse_accept(header: str) -> Iterator[MediaType]:
    """Parse an Accept header into media types, sorted by ``q`` value and then by specificity."""
    accepted = []
    for part in header[:ACCEPT_MAX].split(","):
        type_, *parameters = (piece.strip() for piece in part.split(";"))
        pairs = [(name, value) for name, _, value in (item.partition("=") for item in parameters)]
        accepted.append(MediaType(type_.lower(), tuple(pairs)))
    return iter(sorted(accepted, key=_preference))


def _preference(accepted: MediaType) -> tuple[float, int]:
    try:
        quality = float(accepted.get("q") or 1)
    except ValueError:
        quality = 0
    return -quality, (accepted.type or "*/*").count("*")


@dataclass(frozen=True)
class Form:
    """A response format. ``encoding`` is a media type; ``transform`` is "", Table or PartialObjectMetadata(List)."""

    encoding: str = JSON
    transform: str = ""


TRANSFORMS = ("Table", "PartialObjectMetadata", "PartialObjectMetadataList")


def negotiate(header: str, has_metadata: bool = True) -> Form | None:
    """Return the client's most preferred response format that is supported, or None if there is no match.

    If ``has_metadata`` is false, the Table and PartialObjectMetadata formats are not offered.
    """
    return _negotiate(header[:ACCEPT_MAX], has_metadata)


@lru_cache(maxsize=64)
def _negotiate(header: str, has_metadata: bool) -> Form | None:
    """Choose a response format. The result is cached, because clients send the same header repeatedly."""
    transforms = TRANSFORMS if has_metadata else ()
    for accepted in parse_accept(header):
        transform = accepted.get("as")
        if accepted.type in ANY:
            return Form()
        if accepted.type in (JSON, YAML) and (not transform or transform in transforms):
            return Form(accepted.type, transform if accepted.get("g") == "meta.k8s.io" else "")
        # JSON is preferred, because every client can read errors and watch events in it.
        if accepted.type == PROTOBUF and not transform and not _accepts_json(header):
            return Form(PROTOBUF)
    return None


def _accepts_json(header: str) -> bool:
    """Return whether an Accept header allows JSON."""
    return any(accepted.type in (JSON, *ANY) for accepted in parse_accept(header))


def wants_aggregated(header: str) -> str:
    """Return the aggregated discovery version that the client prefers, or "" if it prefers legacy discovery."""
    for accepted in parse_accept(header):
        if accepted.get("as") == "APIGroupDiscoveryList" and accepted.get("v") in ("v2", "v2beta1"):
            return accepted.get("v")
        if accepted.type == JSON and not accepted.get("as"):
            return ""
    return ""
