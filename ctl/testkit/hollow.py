"""What a cluster without containers has in place of the stored settings of ``ctl up``."""

from dataclasses import replace
from typing import TYPE_CHECKING

from knarr.ctl.local.state.layout import Layout

if TYPE_CHECKING:
    from knarr.ctl.local.state.settings import Settings

LOOPBACK = "127.0.0.1"
STORE_URL = "store-url"
"""The file in the state directory with the store's URL for clients."""


def settings(nodes: int, kubernetes_dir: str = "", kubernetes_version: str = "") -> "Settings":
    """The settings for the cluster's certificates and backups."""
    from knarr.ctl.local.state.settings import Settings

    common = Settings("control-plane", LOOPBACK, hollow=nodes)
    if not kubernetes_dir:
        return common
    upstream = replace(common, kubernetes_dir=kubernetes_dir, kubernetes_version=kubernetes_version)
    return replace(upstream, rest=True, tokens=True, has_node=False)


def store_url(layout: Layout) -> str:
    """The URL of the running store. Raises OSError."""
    return (layout.state_dir / STORE_URL).read_text()
