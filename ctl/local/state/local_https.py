"""Locates the user's local CA, and chooses the ports for the HTTPS URLs of ``ctl dev``.

The CA is stored outside the state directory, so that browsers keep trusting it when a cluster is recreated. Each
cluster has a symlink to the CA, because the proxy may be started at boot, without the user's environment.
"""

import os
from pathlib import Path

from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings

HTTPS_PORT, SPARE_PORT = 443, 21443


def dev_ports(settings: Settings) -> list[int]:
    """Return the localhost HTTPS ports in order of preference. A cluster with a port offset does not use 443."""
    spare = SPARE_PORT + settings.port_offset % 40_000  # an offset may be larger than the ports that are left
    return [spare] if settings.port_offset else [HTTPS_PORT, spare]


def user_directory() -> Path:
    """The directory for the user's CA and for the record of ``ctl trust``. It may not exist yet."""
    base = Path(os.environ.get("XDG_STATE_HOME", ""))
    if not base.is_absolute():
        base = Path(os.path.expanduser("~/.local/state")).absolute()  # noqa: PTH111 - Path may raise
    return base / "knarr" / "https"


def ca_directory(layout: Layout) -> Path:
    """The directory of the CA that a cluster uses, or will use once it is started. It may not exist yet."""
    try:
        return layout.local_ca.readlink()
    except OSError:
        return user_directory() / "ca"


def link_local_ca(layout: Layout) -> None:
    """Create the cluster's symlink to the user's local CA, unless a working link exists. Raises OSError."""
    target = user_directory() / "ca"
    if os.path.exists(layout.local_ca):  # noqa: PTH110 - it raises no PermissionError
        return
    if not layout.local_ca.is_symlink() or layout.local_ca.readlink() != target:
        layout.local_ca.unlink(missing_ok=True)
        layout.local_ca.symlink_to(target)
