"""Tests whether containers can start, by trying each step in temporary namespaces. Run it with ``python -m``.

It prints the first step that fails, and the reason. Reading the configuration would not be enough, because
capabilities, seccomp filters, AppArmor and masked paths can all deny a step.
"""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

from knarr.cri_runtime.linux.namespace import unshare
from knarr.linux import constants as linux
from knarr.linux.mount import mount, mount_sysfs
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.nft import GETTABLE, dump
from knarr.linux.privileges import read_privileges

USER = "create a user namespace"
NAMESPACES = "create namespaces"
NETWORK = "change the network"
MOUNT = "mount file systems"
SYSTEM = "use its own /proc and /sys"
OVERLAY = "mount overlayfs"


def steps() -> Iterator[str]:
    """Perform the steps of a container start, yielding each step's name beforehand. Raises OSError."""
    if user := os.geteuid():
        yield USER
        group = os.getegid()
        unshare(linux.CLONE_NEWUSER)
        for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
            Path("/proc/self", name).write_text(text)
        unshare(linux.CLONE_NEWNET)
    yield NAMESPACES
    with Netlink(NETLINK_NETFILTER) as host_netlink:
        unshare(linux.CLONE_NEWNS | linux.CLONE_NEWNET | linux.CLONE_NEWPID | linux.CLONE_NEWUTS | linux.CLONE_NEWIPC)
        yield NETWORK
        host_netlink.request(dump(GETTABLE))
    if os.fork():  # only a child is in the new pid namespace
        sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
    yield MOUNT
    mount("", "/", "", linux.MS_REC | linux.MS_PRIVATE)
    yield SYSTEM
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    inert = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC
    mount("proc", "/proc", "proc", inert)
    mount_sysfs("/sys", inert)
    yield OVERLAY
    mount("trial", "/sys", "tmpfs", inert)
    for name in ("lower", "upper", "work"):
        Path("/sys", name).mkdir()
    xattr_option = ",userxattr" if read_privileges().is_confined else ""  # PRIVILEGES predates this namespace
    mount(
        "trial", "/sys/lower", "overlay", 0, f"lowerdir=/sys/lower,upperdir=/sys/upper,workdir=/sys/work{xattr_option}"
    )


def main() -> None:
    """Try the steps of a container start, and print the first failure."""
    started = []
    try:
        for step in steps():
            started.append(step)
    except OSError as err:
        print(started[-1], os.strerror(err.errno or 0), sep="\n")


if __name__ == "__main__":
    main()
