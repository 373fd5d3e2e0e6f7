"""Capability names and sets. This module is pure (it does no I/O)."""

from collections.abc import Iterable

from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.linux.constants import CAPABILITIES

DEFAULT = frozenset(
    (
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD"),
        *("NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
    )
)
"""The default capabilities of a container, as in containerd."""

ALL = frozenset(CAPABILITIES)


def mask(names: Iterable[str]) -> int:
    """The bit mask of capability names."""
    return sum(1 << CAPABILITIES.index(name) for name in set(names))


def parse(names: Iterable[str], field: str) -> frozenset[str]:
    """Normalize capability names to upper case without ``CAP_``, and expand ``ALL``. Raises InvalidConfig."""
    capabilities: set[str] = set()
    for raw_name in names:
        name = raw_name.upper().removeprefix("CAP_")
        if name == "ALL":
            capabilities |= ALL
        elif name in ALL:
            capabilities.add(name)
        else:
            raise InvalidConfig(field, f'unknown capability "{raw_name}"')
    return frozenset(capabilities)


def effective(add: Iterable[str], drop: Iterable[str], field: str) -> frozenset[str]:
    """Apply ``add`` and ``drop`` to the default capabilities. Individual names take precedence over ``ALL``."""
    adds = [name.upper() for name in add]
    drops = [name.upper() for name in drop]
    result = set(DEFAULT)
    if "ALL" in adds:
        result = set(ALL)
    if "ALL" in drops:
        result = set()
    result |= parse([name for name in adds if name != "ALL"], f"{field}.add_capabilities")
    result -= parse([name for name in drops if name != "ALL"], f"{field}.drop_capabilities")
    return frozenset(result)
