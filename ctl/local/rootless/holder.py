"""The process that keeps a cluster's namespaces alive: ``python -I -S holder.py STATE_DIR FLAGS [PID]``.

It makes the namespaces in FLAGS, or joins those of PID. It answers with one line, the errno, and then only waits.
"""

import ctypes
import os
import signal
import sys


def main(flags: int, member: int = 0) -> None:
    """Hold the namespaces until a signal ends this process."""
    from knarr.linux import compat

    libc = ctypes.CDLL(None, use_errno=True)
    failed = libc.setns(compat.pidfd_open(member), flags) if member else libc.unshare(flags)
    print(ctypes.get_errno() if failed else 0, flush=True)
    if not failed:
        signal.pause()


if __name__ == "__main__":
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))  # noqa: PTH100 - pathlib would take memory
    main(*map(int, sys.argv[2:]))
