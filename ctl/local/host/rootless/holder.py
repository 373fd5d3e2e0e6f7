"""The namespace keeper, which keeps a cluster's namespaces alive: ``python -I -S holder.py STATE_DIR FLAGS [PID]``.

It creates the namespaces in FLAGS, or joins the namespaces of PID, and prints the resulting errno. The parent then
sends one byte to confirm that it has recorded the keeper's pid. Without that byte the keeper exits, because no command
could find it later. Do not rename this file: running keepers are recognized by its name.
"""

import ctypes
import os
import signal
import sys

lazy from knarr.linux import compat  # as a script, this module can import others only once sys.path is set


def main(flags: int, member: int = 0) -> None:
    """Keep the namespaces alive until a signal terminates this process."""
    libc = ctypes.CDLL(None, use_errno=True)
    failed = libc.setns(compat.pidfd_open(member), flags) if member else libc.unshare(flags)
    print(ctypes.get_errno() if failed else 0, flush=True)
    if not failed and os.read(0, 1):
        signal.pause()


if __name__ == "__main__":
    above = os.path.abspath(f"{__file__}/../../../../..")  # noqa: PTH100 - pathlib would take memory
    is_package = os.access(f"{above}/__init__.py", os.F_OK)  # or else it is a checkout
    sys.path.append(os.path.dirname(above) if is_package else above)  # noqa: PTH120
    main(*map(int, sys.argv[2:]))
