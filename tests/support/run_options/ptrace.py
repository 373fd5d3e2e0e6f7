"""Recognizes the further differences from dockerd on a node that isolates containers with ptrace. Pure."""

import re
from collections.abc import Callable

from support.run_options.differences import ABSENT, Difference

REFUSALS = {
    "sharing the processes of a container needs namespaces": "--pid",
    "a MAC address needs namespaces": "mac-address",
    "a link-local address needs namespaces": "--link-local-ip",
    "the sysctl": "--sysctl",
    "so it cannot mount file systems": "volume-opt=type=tmpfs",
    "a bind mount without its submounts needs namespaces": "bind-recursive=disabled",
}
"""Parts of knarr's messages for what it refuses with ptrace, each with the option that must be the cause."""


def _is_refused(difference: Difference) -> bool:
    causes = (option for text, option in REFUSALS.items() if text in difference.messages)
    return difference.key == "exit code" and any(option in difference.options for option in causes)


def _is_detail_of_a_mount(difference: Difference) -> bool:
    """Outside the kernel's directories, both engines must have the same mounts, and agree on which are read-only."""
    if not difference.is_about(r"mount \S+ flags") or difference.is_about(r"mount /(proc|sys|dev(?!/shm))\b.*"):
        return difference.is_about(r"mount .*")
    return difference.actual[:2] == difference.expected[:2]


def _is_limit(difference: Difference) -> bool:
    """The tracer emulates the files of the limits that it enforces, so those are compared."""
    is_ignored = "has no effect" in difference.messages and difference.is_about(r"(cpu|cpuset|pids)[./].*")
    return is_ignored or difference.is_about(r"cgroup .*|devices/.*|pids[./].*|.*\.(memsw|swap)\..*")


def _is_unchecked_limit(difference: Difference) -> bool:
    is_accepted = (difference.key, difference.actual) == ("exit code", ABSENT)
    return is_accepted and bool(re.search(r"--cpuset-\w+ \(\w+\) has no effect", difference.messages))


def _belongs_to_the_user(difference: Difference) -> bool:
    if "--user" not in difference.options or not difference.is_about(r"file /(\.dockerenv|dev/.*|etc/(host|resolv).*)"):
        return False
    # A device such as /dev/kvm keeps the group that it has on the host.
    return difference.expected in (re.sub(r" \d+:(\d+) ", ids, difference.actual) for ids in (" 0:0 ", r" 0:\1 "))


def _has_all_capabilities(difference: Difference) -> bool:
    has_all = re.search("(?i)--privileged|--cap-add all", difference.options)
    return bool(has_all) and difference.is_about("process Cap(Bnd|Eff|Prm)") and _includes(difference)


def _includes(difference: Difference) -> bool:
    actual, expected = (int(masks[0], 16) for masks in (difference.actual, difference.expected))
    return actual & expected == expected


WITH_PTRACE: dict[str, Callable[[Difference], bool]] = {
    "Some options need namespaces, and are refused.": _is_refused,
    "A container has no namespaces.": lambda d: d.is_about(r"namespace \w+") and d.actual == "host",
    "The first process does not have the PID 1.": lambda d: d.key == "is first process",
    "A container's interfaces are emulated, with fewer details.": lambda d: d.is_about(
        r"(address|link) .*|route|rules"
    ),
    "A container sees the host's network sysctls.": lambda d: d.is_about(r"net/.*"),
    "Mounts are emulated.": _is_detail_of_a_mount,
    "The node has no cgroups.": _is_limit,
    "A limit that has no effect is not checked.": _is_unchecked_limit,
    "The default cgroup namespace is that of cgroup v2.": lambda d: (
        d.key == "inspect.HostConfig.CgroupnsMode" and "--cgroupns" not in d.options
    ),
    "Every container has the tracer's seccomp filter.": lambda d: (
        (d.key, d.actual) in (("process NoNewPrivs", ["1"]), ("process Seccomp", ["2"]))
    ),
    "Capabilities are emulated, so the host does not limit them.": _has_all_capabilities,
    "/dev has no message queues, and ptmx is no link.": lambda d: d.is_about("file /dev/(mqueue|ptmx)"),
    "The console is a terminal of the host.": lambda d: (
        d.key == "file /dev/console" and ABSENT not in (d.actual, d.expected)
    ),
    "A privileged container does not get the host's devices.": lambda d: (
        "--privileged" in d.options and d.is_about("file /dev/.*") and d.actual == ABSENT
    ),
    "The files that the runtime provides belong to the container's user.": _belongs_to_the_user,
}
"""How to recognize each difference, by its reason."""
