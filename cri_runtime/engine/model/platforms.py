"""Interprets the ``platform`` parameter of Docker's API. This module is pure (it does no I/O)."""

from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.model.docker_types import OciImage
from knarr.cri_runtime.images.oci.manifest import Platform

_ARCHITECTURES = ("386", "amd64", "arm", "arm64", "loong64", "mips64le", "ppc64le", "riscv64", "s390x")
_ALIASES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386", "armhf": "arm"}


def platform_of(text: str) -> str:
    """Normalize the ``platform`` parameter, which may be just an OS or an architecture. Raises BadRequest."""
    parts = [_ALIASES.get(part, part) for part in text.lower().split("/")]
    if len(parts) > 1:
        return "/".join(parts)
    if parts[0] not in ("", "linux", *_ARCHITECTURES):
        raise BadRequest(f'"{text}": unknown operating system or architecture: invalid argument')
    return f"linux/{parts[0]}" if parts[0] in _ARCHITECTURES else ""


def matches_platform(image: OciImage, platform: str) -> bool:
    """Return whether an image runs on ``[OS/]ARCH[/VARIANT]``. Raises BadRequest.

    A part that the image or ``platform`` omits matches everything.
    """
    system, architecture, variant, *_ = f"{platform_of(platform)}//".split("/")
    actual = Platform(
        image.get("os") or system,
        image.get("architecture") or architecture,
        image.get("variant", ""),
    )
    return actual.fits(Platform(system or actual.os, architecture or actual.architecture, variant or actual.variant))
