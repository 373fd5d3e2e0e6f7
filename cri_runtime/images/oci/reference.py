"""Validates and normalizes Docker references: ``[host[:port]/]path[:tag][@digest]``.

Source: the grammar of distribution/reference. ``kubia`` means ``docker.io/library/kubia:latest``.

This module is pure (it does no I/O).
"""

import re
from dataclasses import dataclass, replace

from knarr.containers.image_names import OFFICIAL, familiar, split_host
from knarr.cri_runtime.images.errors import InvalidDigest, InvalidReference
from knarr.cri_runtime.images.oci.digest import Digest

DEFAULT_TAG = "latest"
_NAME_LENGTH_MAX = 255

_COMPONENT = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_PATH = re.compile(rf"{_COMPONENT}(?:/{_COMPONENT})*\Z")
_LABEL = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_DOMAIN = re.compile(rf"(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9a-fA-F:]+\])(?::[0-9]+)?\Z")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,127}\Z")
_BARE_ID = re.compile(r"[0-9a-f]{64}\Z")


@dataclass(frozen=True)
class Reference:
    """A parsed image reference, such as ``docker.io/library/nginx:1``."""

    domain: str
    """Registry host and port, by default ``docker.io``."""
    path: str
    """Repository within the registry, ``library/`` included."""
    tag: str | None = None
    digest: Digest | None = None

    @property
    def name(self) -> str:
        """The full repository name, without a tag or digest."""
        return f"{self.domain}/{self.path}"

    def __str__(self) -> str:
        """The full form, as it is stored and sent over CRI."""
        tag = f":{self.tag}" if self.tag else ""
        digest = f"@{self.digest}" if self.digest else ""
        return f"{self.name}{tag}{digest}"

    @property
    def familiar(self) -> str:
        """The short form that users type: without ``docker.io/`` and ``library/``."""
        return familiar(str(self))

    @property
    def selector(self) -> str:
        """The digest or tag for requests to a registry. The digest has precedence."""
        return self.digest or self.tag or DEFAULT_TAG

    def with_default_tag(self) -> Reference:
        """Add the tag ``latest`` if there is neither a tag nor a digest."""
        return self if self.tag or self.digest else replace(self, tag=DEFAULT_TAG)

    def by_digest(self, digest: Digest) -> Reference:
        """Return a reference to ``digest`` in the same repository."""
        return Reference(self.domain, self.path, None, digest)


def parse(text: str) -> Reference:
    """Parse and normalize ``text`` without adding a tag. Raises InvalidReference, which names the invalid part."""
    rest, at, digest_text = text.partition("@")
    digest = _digest(text, digest_text) if at else None
    rest, tag = _split_tag(text, rest)
    if _BARE_ID.match(rest):
        raise InvalidReference(f'"{text}" is an image id, not a name')
    domain, path = split_host(rest)
    if not _DOMAIN.match(domain):
        raise InvalidReference(f'invalid image name "{text}": "{domain}" is not a registry host')
    if not _PATH.match(path):
        raise InvalidReference(f'invalid image name "{text}": {_path_error(path)}')
    if len(domain) + 1 + len(path) > _NAME_LENGTH_MAX:
        raise InvalidReference(f'invalid image name "{text}": the repository exceeds {_NAME_LENGTH_MAX} characters')
    return Reference(domain, path, tag, digest)


def normalize(text: str) -> Reference:
    """Parse an image reference, adding ``latest`` if it has no tag or digest. Raises InvalidReference."""
    return parse(text).with_default_tag()


def _digest(text: str, digest: str) -> Digest:
    try:
        return Digest(digest)
    except InvalidDigest as err:
        raise InvalidReference(f'invalid image name "{text}": {err}') from err


def _split_tag(text: str, rest: str) -> tuple[str, str | None]:
    slash = rest.rfind("/")
    colon = rest.rfind(":")
    if colon <= slash:
        return rest, None
    tag = rest[colon + 1 :]
    if not _TAG.match(tag):
        raise InvalidReference(
            f'invalid image name "{text}": the tag "{tag}" must be 1 to 128 letters, digits, "_", "." and "-"'
        )
    return rest[:colon], tag


def _path_error(path: str) -> str:
    if not path.removeprefix(OFFICIAL):
        return "the repository is empty"
    if path != path.lower():
        return "the repository must be lowercase"
    return 'the repository must be lowercase letters and digits, joined by ".", "_", "__", "-" and "/"'
