"""The prerequisites of ``ctl up --encrypt`` on this machine: WireGuard in the kernel, and a key."""

import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from ctl.local.state.errors import LabError
from ctl.local.state.pki import write_private

PROBE = "knarrprobe"


def check_kernel() -> None:
    """Raise LabError if the kernel has no WireGuard. It loads the module by itself where there is one."""
    from pyroute2 import IPRoute
    from pyroute2.netlink.exceptions import NetlinkError

    with IPRoute() as kernel:
        try:
            kernel.link("add", ifname=PROBE, kind="wireguard")
        except NetlinkError as err:
            why = os.strerror(err.code).lower()
            raise LabError(
                f"traffic between machines cannot be encrypted: the kernel makes no WireGuard device ({why}). "
                "Run 'modprobe wireguard', use a kernel with CONFIG_WIREGUARD (Linux 5.6 or newer), "
                "or have a cluster without --encrypt"
            ) from err
        for index in kernel.link_lookup(ifname=PROBE):
            kernel.link("del", index=index)


def ensure_key(file: Path) -> None:
    """Make sure that ``file`` has a key. Raises OSError if it cannot be written."""
    if not file.exists():
        key = b64encode(X25519PrivateKey.generate().private_bytes_raw())
        write_private(file, key + b"\n")
