"""The default pull policy of an image. This module is pure (it does no I/O)."""

import re

REFERENCE = re.compile(r"(?![0-9a-f]{64}$)([\w.:\[\]-]{1,255}/)?[a-z0-9][a-z0-9._/-]{0,246}(:\w[\w.-]{0,127})?")


def pull_policy(image: str) -> str:
    """Return an image's default pull policy.

    It is Always for a valid reference with no digest whose tag is ``latest`` or missing, and IfNotPresent otherwise.
    """
    if "@" in image or not REFERENCE.fullmatch(image):
        return "IfNotPresent"
    name = image.rsplit("/", 1)[-1]
    tag = name.partition(":")[2]
    return "Always" if tag in ("", "latest") else "IfNotPresent"
