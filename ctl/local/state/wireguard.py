"""The prerequisites of ``ctl up --encrypt`` on this host: WireGuard in the kernel, and a key."""

import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
lazy from pyroute2 import IPRoute
lazy from pyroute2.netlink.exceptions import NetlinkError

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.pki import write_private

PROBE = "knarrprobe"


def check_kernel() -> None:
    """Raise LocalClusterError if the kernel has no WireGuard. The kernel loads the module automatically if it
    exists."""
    with IPRoute() as kernel:
        try:
            kernel.link("add", ifname=PROBE, kind="wireguard")
        except NetlinkError as err:
            reason = os.strerror(err.code).lower()
            raise LocalClusterError(
                f"traffic between hosts cannot be encrypted: the kernel cannot create a WireGuard device ({reason}). "
                "Run 'modprobe wireguard', use a kernel with CONFIG_WIREGUARD (Linux 5.6 or newer), "
                "or create the cluster without --encrypt"
            ) from err
        for index in kernel.link_lookup(ifname=PROBE):
            kernel.link("del", index=index)


def ensure_key(file: Path) -> None:
    """Make sure that ``file`` has a key. Raises OSError if it cannot be written."""
    if not file.exists():
        key = b64encode(X25519PrivateKey.generate().private_bytes_raw())
        write_private(file, key + b"\n")
