"""Explain that a kind or field belongs to a newer release of Kubernetes than the one that knarr implements.

This module is pure (it does no I/O).
"""

from knarr.control.api.groups.newer_release import BASE, FIELDS, KINDS, RELEASE

_IS_NEW = f"is new in Kubernetes {RELEASE}, and knarr implements {BASE}"
_CLUSTER = f"a cluster that was created with --kubernetes {RELEASE}"
NEWER_FIELD = f"it {_IS_NEW}. Use kubectl on {_CLUSTER}"
"""The hint for a field of a newer Kubernetes. It suggests kubectl, because ctl cannot send the field to any server."""


def is_newer_field(message: str, field: str) -> bool:
    """Whether ``field`` exists only in a newer Kubernetes. ``message`` is the full name of its protobuf message."""
    return field in FIELDS.get(message, ())


def newer_kind_hint(name: str) -> str:
    """Return advice if only a newer Kubernetes has the resource ``name`` (``TYPE[[.VERSION].GROUP]``), or else ""."""
    word, _, qualifier = name.lower().partition(".")
    for api_version, kinds in KINDS.items():
        group, _, version = api_version.rpartition("/")
        if qualifier in ("", group, f"{version}.{group}"):
            for kind in kinds:
                if word in _spellings(kind.lower()):
                    return f"the stable version of {kind} {_IS_NEW}. Use {_CLUSTER}"
    return ""


def newer_type_hint(api_version: str, kind: str) -> str:
    """Return advice if a manifest's apiVersion and kind exist only in a newer Kubernetes, and otherwise ""."""
    group, _, version = api_version.rpartition("/")
    return newer_kind_hint(f"{kind}.{version}.{group}")


def _spellings(singular: str) -> tuple[str, ...]:
    """Return a kind's singular name and guesses at its plural, because ``newer_release.py`` lists no plurals."""
    return singular, f"{singular}s", f"{singular}es", f"{singular.removesuffix('y')}ies"
