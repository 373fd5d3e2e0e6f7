"""Converts arbitrary names to valid Kubernetes object names. This module is pure (it does no I/O)."""

import re
lazy from hashlib import sha256


def object_name(text: str) -> str:
    """Convert ``text`` to a valid Kubernetes object name, such as ``my-db`` for ``My_DB``."""
    name = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")
    if name[:1].isdigit():
        name = f"n{name}"
    return name[:63].rstrip("-") or "x"


def anonymous_claim(service: str, path: str) -> str:
    """Return the name of the claim for a service's anonymous volume at ``path``."""
    owner = f"{object_name(service)}{path}"
    prefix = object_name(owner)[:56].rstrip("-")
    # The hash tells /data of the service "db" from a named volume "db-data".
    digest = sha256(owner.encode()).hexdigest()
    return f"{prefix}-{digest[:6]}"


def moved_volume(project: str, claim: str) -> str:
    """Return the name of the anonymous Docker volume to which such a claim's data is moved."""
    return sha256(f"{project}/{claim}".encode()).hexdigest()
