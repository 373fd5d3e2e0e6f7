"""Recognizes the differences from dockerd that docs/reference/differences.md lists. Pure."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from support.run_options.facts import Facts
from support.run_options.runner import Outcome

ABSENT = "(absent)"
NET_ADMIN = 1 << 12


@dataclass(frozen=True)
class Difference:
    """One fact that differs. If either engine has refused the options, that is the exit code."""

    key: str
    actual: Any
    expected: Any
    options: str
    messages: str
    """What docker has printed on stderr with knarr's engine."""
    facts: Facts
    """All facts with dockerd."""

    def is_about(self, pattern: str) -> bool:
        return bool(re.fullmatch(pattern, self.key))

    def has_lines(self, added: str = "", missing: str = "") -> bool:
        """Whether the lists differ only in lines that match these patterns."""
        if not (isinstance(self.actual, list) and isinstance(self.expected, list)):
            return False
        has_added = all(re.fullmatch(added, line) for line in set(self.actual) - set(self.expected))
        return has_added and all(re.fullmatch(missing, line) for line in set(self.expected) - set(self.actual))


def _is_masked_otherwise(difference: Difference) -> bool:
    """The path must be a mount point on both engines, which its propagation shows."""
    return difference.is_about(r"mount (/proc/(?!bus|fs|irq|sys)\w+|/sys/(firmware|devices/\S+)) (type|flags|options)")


def _has_stricter_cgroup_directory(difference: Difference) -> bool:
    if difference.key == "mount /sys/fs/cgroup flags":
        return difference.actual == difference.expected.replace("rw", "ro")
    return difference.key == "mount /sys/fs/cgroup options"


def _is_private_mount(difference: Difference) -> bool:
    """dockerd's volumes and cgroups receive the host's mounts, and its root follows the container's bind mounts."""
    if not difference.is_about(r"mount \S+ propagation") or difference.actual != []:
        return False
    target = difference.key.split()[1]
    return difference.facts.get(f"inspect.Mounts.{target}.Type") != "bind"


def _lacks_unreadable_rules(difference: Difference) -> bool:
    if (difference.key, difference.actual) != ("rules", []):
        return False
    (capabilities,) = difference.facts["process CapBnd"]
    return difference.facts["namespace net"] == "donor" or not int(capabilities, 16) & NET_ADMIN


def _is_discarded(difference: Difference) -> bool:
    return any(
        f"{field} is not supported" in difference.messages and difference.is_about(keys)
        for field, keys in DISCARDED.items()
    )


def _is_refused(difference: Difference) -> bool:
    return difference.key == "exit code" and any(text in difference.messages for text in REFUSALS)


def _is_accepted(difference: Difference) -> bool:
    has_run = difference.key == "exit code" and difference.actual == ABSENT
    return has_run and any(re.search(pattern, difference.options) for pattern in LENIENCIES)


def _has_other_exit_code(difference: Difference) -> bool:
    """The client derives 127 from the words "no such file or directory" in dockerd's message."""
    is_missing = re.search("(is not a device|sysctls.*): No such file", difference.messages)
    return (difference.actual, difference.expected) == (125, 127) and bool(is_missing)


def _hides_a_volume(difference: Difference) -> bool:
    match = re.fullmatch(r"inspect\.Mounts\.(/\S+)\.\w+", difference.key)
    return bool(match) and difference.actual == ABSENT and f"--tmpfs {match[1]}" in difference.options


def _has_the_hosts_names(difference: Difference) -> bool:
    is_extended = "--network host" in difference.options and "--add-host" in difference.options
    return difference.key == "/etc/hosts" and is_extended and difference.has_lines(".*", r".* ip6-\w+|.* localhost")


REFUSALS = (
    'Invalid tmpfs option "rshared"',
    'Invalid tmpfs option "bind"',
    "must be under /dev",
    "invalid signal: 99",
    "SELinux labels are not supported",
)
"""Parts of knarr's messages for what dockerd accepts, or refuses with another exit code."""
LENIENCIES = (
    "--cpus 999",
    r"--cpu-shares (1|300000)\b",
    "--device /dev/zero:/dev/null",
    "--privileged.*seccomp=builtin|seccomp=builtin.*--privileged",
)
"""The options that only knarr accepts."""
DISCARDED = {
    "MemoryReservation": "memory/memory.soft_limit_in_bytes|memory.low",
    "MemorySwappiness": "memory/memory.swappiness",
    "OomKillDisable": "memory/memory.oom_control",
    "BlkioWeight": "inspect.HostConfig.BlkioWeight",
}
"""The facts that each field without an effect would change."""

DOCUMENTED: dict[str, Callable[[Difference], bool]] = {
    "`Runtime` is `knarr`": lambda d: d.key == "inspect.HostConfig.Runtime" and d.actual == "knarr",
    "`/.dockerenv`": lambda d: d.is_about(r"mount /\.dockerenv \w+"),
    "`/sbin/docker-init`": lambda d: d.is_about(r"mount (/usr)?/sbin/docker-init \w+"),
    "`host.knarr.internal`": lambda d: (
        d.key == "/etc/hosts" and d.has_lines(added=r"\S+ host\.(docker|knarr)\.internal")
    ),
    "`net.ipv4.ip_forward`": lambda d: d.key == "net/ipv4/ip_forward" and "ip_forward" not in d.options,
    "the host's console": lambda d: d.key == "devices/devices.list" and d.has_lines(missing="c 5:1 rwm"),
    "second entry for `::`": lambda d: (
        d.is_about(r"inspect.NetworkSettings.Ports.\S+") and d.has_lines(missing=":: .*")
    ),
    "`LogPath`": lambda d: d.key == "inspect.HasLog" and "--log-driver local" in d.options,
    "`SandboxKey`": lambda d: d.is_about(r".*\.Sandbox(ID|Key)") and bool(re.search("network (host|none)", d.options)),
    "`com.docker.volume.anonymous`": lambda d: d.is_about(r"inspect.HostConfig.Mounts.*\.volume\.anonymous"),
    "`--ipc none`": lambda d: d.is_about(r"(file|mount) /dev/shm.*") and "IpcMode none" in d.messages,
    "at least 256 KiB": lambda d: d.key == "mount /dev/shm options" and d.actual == "rw,size=256k",
    "chains `DOCKER_OUTPUT`": _lacks_unreadable_rules,
    "the host's own lines": _has_the_hosts_names,
    "hidden by a tmpfs": _hides_a_volume,
    "a missing `--device`": _has_other_exit_code,
    "Only knarr refuses": _is_refused,
    "Only knarr accepts": _is_accepted,
    "Masked paths": _is_masked_otherwise,
    "the directory `/sys/fs/cgroup`": _has_stricter_cgroup_directory,
    "Only bind mounts": _is_private_mount,
    "cause a warning, and have no effect": _is_discarded,
}
"""How to recognize each, by words of its row."""


def unexplained(
    options: list[str], actual: Outcome, expected: Outcome, known: dict[str, Callable[[Difference], bool]]
) -> dict[str, tuple[Any, Any]]:
    """The actual and the expected value of each fact that differs, unless it is one of the ``known`` differences."""
    keys = {*actual.facts, *expected.facts} if actual.has_run and expected.has_run else {"exit code"}
    pairs = {}
    for key in sorted(keys):
        pair = actual.facts.get(key, ABSENT), expected.facts.get(key, ABSENT)
        difference = Difference(key, *pair, " ".join(options), actual.messages, expected.facts)
        if pair[0] != pair[1] and not any(applies(difference) for applies in known.values()):
            pairs[key] = pair
    return pairs
