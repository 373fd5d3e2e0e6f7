"""The steps with which a supervisor sets up its pod: process name, namespaces, host name, sysctls and /dev/shm."""

import os

from knarr.cri_runtime.linux.namespace import setdomainname, sethostname, setns
from knarr.cri_runtime.linux.process import set_name, write
from knarr.cri_runtime.shim.failures import Steps
from knarr.cri_runtime.shim.messages import SYSCTL_STEP
from knarr.linux import procfs
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spec import UserNamespace

DEFAULT_SYSCTLS = (
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", f"0 {min(PRIVILEGES.gids - 1, 2147483647)}"),
    ("net.ipv4.ip_forward", "1"),
)
"""The default sysctls for a pod's network, which allow low ports, ping and IP forwarding, as in Docker and containerd.

Those runtimes inherit ``ip_forward`` from the host, but knarr leaves it off on the host.
"""


def name_of(pod: str) -> str:
    """The process name of a pod's supervisor, from the pod's id."""
    return f"pod:{pod[:11]}"


def make_shm(path: str, ids: UserNamespace | None) -> None:
    """Create the directory for /dev/shm: world-writable, owned by the pod's root user. Raises OSError."""
    os.mkdir(path)
    os.chmod(path, 0o1777)  # whatever the umask
    if ids:
        os.chown(path, ids["uid"], ids["gid"])


def apply_settings(pod: Message, step: Steps) -> None:
    """Apply a pod's process name, hostname and sysctls. Raises OSError."""
    set_name(name_of(pod["id"]))
    if pod["hostname"]:
        step("set the host name")
        sethostname(pod["hostname"])
    for name, value in pod["sysctls"].items():
        step(f"{SYSCTL_STEP}{name}")
        if name == "kernel.domainname":  # only the node's root may write its file
            setdomainname(value)
        elif name == "net.ipv4.ping_group_range" and PRIVILEGES.is_confined:
            write_sysctl(name, _within_own_groups(value))
        else:
            write_sysctl(name, value)


def _within_own_groups(groups: str) -> str:
    """Limit a range of group IDs, such as "0 2147483647", to those that this user namespace has."""
    if not all(map(str.isdecimal, bounds := groups.split())):
        return groups  # the kernel reports the error
    rows = map(str.split, procfs.read("self", "gid_map").splitlines())
    highest = max(int(first) + int(count) - 1 for first, _, count in rows)
    numbers = [*map(int, bounds)]
    # With a single group, an empty range cannot be written, but it is the default.
    return "" if not highest and numbers != sorted(numbers) else " ".join(str(min(n, highest)) for n in numbers)


def write_sysctl(name: str, value: str) -> None:
    """Set a sysctl in the namespaces of this process. Raises OSError."""
    write("/proc/sys/" + name.replace(".", "/"), value)


def enter_namespace(path: str, nstype: int) -> None:
    """Join the namespace at ``path``. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        setns(fd, nstype)
    finally:
        os.close(fd)
