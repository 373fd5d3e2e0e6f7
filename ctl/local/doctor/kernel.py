"""Checks of the features that the kernel must have. This module is pure (it does no I/O)."""

import re
from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.facts.host_platform import CONTAINER, GVISOR, WSL
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning

OLDEST = (5, 10)
GVISOR_REMEDY = "for namespaces, start the container with another runtime than gVisor, such as runc"
ARCHITECTURES = ("x86_64", "aarch64")
NAMESPACES = ("mnt", "uts", "ipc", "net", "pid", "cgroup")
FEATURES = {
    "VETH": ("veth", "pods' network devices"),
    "BRIDGE": ("bridge", "the network between pods"),
    "NF_TABLES": ("nf_tables", "the packet filter"),
    "NFT_CT": ("nft_ct", "rules about connections"),
    "NFT_NAT": ("nft_nat", "published ports"),
    "NFT_MASQ": ("nft_masq", "outbound traffic of pods"),
    "NFT_FIB_INET": ("nft_fib_inet", "published ports"),
    "NF_CONNTRACK": ("nf_conntrack", "published ports, and outbound traffic of pods"),
}
"""Maps each required kernel config option to its module name and its purpose."""
ROOTLESS_FEATURES = {"INET_DIAG": ("inet_diag", "the ports of a rootless cluster")}


def version(facts: Facts) -> Iterator[Finding]:
    """Check that the kernel version and the CPU architecture are supported."""
    number = tuple(map(int, re.findall(r"\d+", facts.release)[:2]))
    if facts.release.endswith("-Microsoft"):
        yield error("WSL 1 has no Linux kernel", "in Windows, run: wsl --set-version DISTRIBUTION 2")._replace(
            is_general=True
        )
    elif number < OLDEST:
        yield error(f"Linux {facts.release} is older than {'.'.join(map(str, OLDEST))}", _upgrade_remedy(facts))
    elif facts.machine not in ARCHITECTURES:
        remedy = f"use a 64-bit system on {' or '.join(ARCHITECTURES)}"
        yield error(f"this host is {facts.machine}", remedy)._replace(is_general=True)
    else:
        yield ok(f"Linux {facts.release} on {facts.machine}")


def overlay(facts: Facts) -> Iterator[Finding]:
    """Check that the kernel supports overlayfs."""
    if "overlay" in facts.filesystems or "overlay" in facts.modules_on_disk or CONTAINER in facts.places:
        yield ok("overlayfs is available")
    else:
        finding = error("there is no overlayfs, which container file systems require", _load_remedy("overlay", facts))
        yield finding._replace(is_certain=_are_modules_known(facts))


def namespaces(facts: Facts) -> Iterator[Finding]:
    """Check that the kernel supports all the namespace types that containers use."""
    missing = [name for name in NAMESPACES if name not in facts.namespaces]
    if missing:
        yield error(f"the kernel does not support these namespaces: {', '.join(missing)}", _upgrade_remedy(facts))
    elif facts.user:
        yield ok("all container namespaces are available")  # place-rights tests the user namespace
    elif "user" not in facts.namespaces:
        yield warning("there are no user namespaces: pods with hostUsers: false do not start", _upgrade_remedy(facts))
    elif facts.user_namespaces_max == 0:
        message = "user namespaces are disabled: pods with hostUsers: false do not start"
        yield warning(message, as_root("sysctl -w user.max_user_namespaces=15000"))
    else:
        yield ok("all namespaces are available")


def seccomp(facts: Facts) -> Iterator[Finding]:
    """Check that the kernel supports seccomp filters."""
    if facts.has_seccomp or GVISOR in facts.places:
        yield ok("system calls can be filtered")
    else:
        yield error("the kernel cannot filter system calls (CONFIG_SECCOMP_FILTER)", _upgrade_remedy(facts))


def features(facts: Facts) -> Iterator[Finding]:
    """Check that the kernel has the required networking features, such as bridges and nftables."""
    needed = FEATURES | (ROOTLESS_FEATURES if facts.user else {})
    state = {option: facts.kernel_config.get(option, "n") for option in needed}
    absent = {
        option: (module, purpose)
        for option, (module, purpose) in needed.items()
        if state[option] == "n" or (state[option] == "m" and not _can_load(module, facts))
    }
    for option, (module, purpose) in absent.items():
        finding = error(f"the kernel has no {module}, needed for {purpose}", _load_remedy(module, facts))
        yield finding._replace(is_certain=state[option] == "n" or _are_modules_known(facts))
    if absent:
        return
    socket_state = facts.kernel_config.get("NFT_SOCKET", "n")
    has_socket_match = socket_state == "y" or (socket_state == "m" and _can_load("nft_socket", facts))
    if not has_socket_match and not facts.user:  # a rootless cluster's network has no other firewall
        message = (
            "the kernel has no nft_socket, so knarr cannot let pods reach Services through a firewall on this host"
        )
        yield note(message, "if you use a firewall here, allow incoming traffic from knarr's bridge, such as knarr0")
    else:
        yield ok("bridges, nftables and connection tracking are available")


def modules(facts: Facts) -> Iterator[Finding]:
    """Check that the running kernel's modules are still on disk, since a kernel upgrade may remove them."""
    if {CONTAINER, WSL} & {*facts.places}:
        yield ok("the host provides the modules")
    elif facts.has_modules and not facts.modules_on_disk:
        message = f"/lib/modules has nothing for the running kernel, {facts.release}: no more modules can be loaded"
        yield warning(message, "if the kernel was upgraded since the last boot: reboot")
    else:
        yield ok("modules can be loaded" if facts.has_modules else "the kernel needs no modules")


def _are_modules_known(facts: Facts) -> bool:
    """Return False if the kernel may load modules from a place other than /lib/modules, as on NixOS or in a chroot."""
    return not facts.has_modules or bool(facts.modules_on_disk)


def _can_load(module: str, facts: Facts) -> bool:
    """Return whether a kernel module is available. In a container, which cannot see the host's modules, assume so."""
    return module in facts.modules_loaded or module in facts.modules_on_disk or CONTAINER in facts.places


def _upgrade_remedy(facts: Facts) -> str:
    if GVISOR in facts.places:
        return GVISOR_REMEDY
    if WSL in facts.places:
        return "in Windows, run: wsl --update, and then: wsl --shutdown"
    return f"upgrade the {'host' if CONTAINER in facts.places else 'distribution'}'s kernel, then run: reboot"


def _load_remedy(module: str, facts: Facts) -> str:
    if facts.has_modules and not facts.modules_on_disk and not {CONTAINER, WSL} & {*facts.places}:
        return "the running kernel's modules are not on the disk, as after an upgrade. Run: reboot"
    return as_root(f"modprobe {module}") if module in facts.modules_on_disk else _upgrade_remedy(facts)
