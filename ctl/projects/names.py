"""Converts arbitrary names to valid Kubernetes object names. This module is pure (it does no I/O)."""

import re


def object_name(text: str) -> str:
    """Convert ``text`` to a valid Kubernetes object name, such as ``my-db`` for ``My_DB``."""
    name = re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")
    if name[:1].isdigit():
        name = f"n{name}"
    return name[:63].rstrip("-") or "x"
