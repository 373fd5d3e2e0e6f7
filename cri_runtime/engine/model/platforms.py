"""Interprets the ``platform`` parameter of Docker's API. This module is pure (it does no I/O)."""

from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.model.docker_types import OciImage
from knarr.cri_runtime.images.oci.manifest import Platform

_ARCHITECTURES = ("386", "amd64", "arm", "arm64", "loong64", "mips64le", "ppc64le", "riscv64", "s390x")
_ALIASES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386", "armhf": "arm"}


def platform_of(text: str) -> str:
    """Convert the ``platform`` parameter to the form ``OS/ARCH[/VARIANT]``. Raises BadRequest.

    A lone architecture means Linux on that architecture. For "linux" alone or an empty parameter, return "".
    """
    parts = [_ALIASES.get(part, part) for part in text.lower().split("/")]
    if len(parts) > 1:
        return "/".join(parts)
    if parts[0] not in ("", "linux", *_ARCHITECTURES):
        raise BadRequest(f'"{text}": unknown operating system or architecture: invalid argument')
    return f"linux/{parts[0]}" if parts[0] in _ARCHITECTURES else ""


def matches_platform(image: OciImage, platform: str) -> bool:
    """Return whether an image runs on ``platform``, which has the form ``[OS/]ARCH[/VARIANT]``. Raises BadRequest.

    The OS, the architecture and the variant are each compared only if both the image and ``platform`` specify them.
    """
    system, architecture, variant, *_ = f"{platform_of(platform)}//".split("/")
    actual = Platform(
        image.get("os") or system,
        image.get("architecture") or architecture,
        image.get("variant", ""),
    )
    return actual.fits(Platform(system or actual.os, architecture or actual.architecture, variant or actual.variant))
