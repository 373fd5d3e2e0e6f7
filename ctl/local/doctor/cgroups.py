"""Checks of control groups: version (v1, v2 or both), controllers, and delegation.

This module is pure (it does no I/O).
"""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.facts.host_platform import CONTAINER, PI, USER_NAMESPACE, WSL
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning
from knarr.ctl.local.host.rootless.cgroup import REMEDY

NEEDED = {"memory": "memory limits", "cpu": "CPU limits", "pids": "PID limits"}
USER_REMEDY = (
    "ask an administrator to run 'systemctl edit user@.service' and add the lines [Service] and "
    "Delegate=cpu memory pids; then log in again"
)
UNIT_REMEDY = (
    "run 'systemctl edit UNIT' for the unit that runs ctl, add the lines [Service] and Delegate=yes, "
    "and restart the unit"
)
WSL_REMEDY = (
    "set systemd=true under [boot] in /etc/wsl.conf, and kernelCommandLine=cgroup_no_v1=all under [wsl2] in Windows' "
    ".wslconfig; then run in Windows: wsl --shutdown"
)


def version(facts: Facts) -> Iterator[Finding]:
    """Check that a writable cgroup hierarchy exists. It is optional for a rootless cluster."""
    groups = facts.cgroups
    if facts.user and facts.has_cgroup:
        yield ok("your systemd delegates a control group")
    elif facts.user:
        yield note(
            "no control group is delegated to you: memory is only monitored, and CPU is not limited",
            _delegation_remedy(facts),
        )
    elif not groups.kind:
        yield error("no control groups are mounted", as_root("mount -t cgroup2 none /sys/fs/cgroup"))
    elif not groups.is_read_only:
        yield ok(f"control groups {groups.kind}")
    elif USER_NAMESPACE in facts.places:
        yield error(f"{groups.top} belongs to the host's root user", "run ctl as a user other than root")
    elif CONTAINER in facts.places:
        yield error(f"{groups.top} is read-only", "start the container with --privileged")
    else:
        yield error(f"{groups.top} is read-only", as_root(f"mount -o remount,rw {groups.top}"))


def _delegation_remedy(facts: Facts) -> str:
    if CONTAINER in facts.places:
        return "for limits, start the container as root with --privileged"
    if WSL in facts.places:
        return WSL_REMEDY
    return (
        _enable_remedy("memory", facts)
        if facts.cgroups.kind == "v2" and "memory" not in facts.cgroups.controllers
        else REMEDY
    )


def controllers(facts: Facts) -> Iterator[Finding]:
    """Check that the memory, cpu and pids cgroup controllers are available."""
    if facts.user and not facts.has_cgroup:
        yield ok("no controller is used")
        return
    groups = facts.cgroups
    available = facts.delegated if facts.user else groups.controllers
    missing = [name for name in NEEDED if name not in available] if groups.kind else []
    for name in missing:
        message = f"there is no {name} controller: containers with {NEEDED[name]} do not start"
        if facts.user:
            yield warning(message, USER_REMEDY)
        elif not groups.is_root and CONTAINER not in facts.places:
            yield warning(message, UNIT_REMEDY)
        else:
            yield warning(message, _enable_remedy(name, facts))
    if not missing:
        yield ok("all controllers are available")


def _enable_remedy(controller: str, facts: Facts) -> str:
    if CONTAINER in facts.places:
        return "the container's host lacks it, or does not delegate it: run 'ctl doctor' there"
    if controller != "memory":
        return "boot the kernel without cgroup_disable"
    if PI in facts.places:
        return "append cgroup_enable=memory to the single line of /boot/firmware/cmdline.txt, then run: reboot"
    return (
        "replace cgroup_disable=memory with cgroup_enable=memory in GRUB_CMDLINE_LINUX of /etc/default/grub, "
        "then run: update-grub && reboot"
    )


def session(facts: Facts) -> Iterator[Finding]:
    """Check whether the cluster would stop when its user logs out."""
    if WSL in facts.places:
        remedy = "keep a terminal open, or set instanceIdleTimeout=-1 under [general] in Windows' .wslconfig"
        yield note("WSL stops the distribution, and the cluster with it, soon after its last terminal closes", remedy)
    if facts.user and (facts.has_cgroup or facts.ends_with_session) and not facts.lingers:
        remedy = "loginctl enable-linger" + ("" if facts.has_cgroup else f", and then: {facts.ctl} up --boot")
        yield note("systemd stops the cluster when you log out", remedy)
    elif facts.ends_with_session and not (facts.user and facts.has_cgroup):
        message = "systemd stops a cluster when the user who started it logs out (KillUserProcesses=yes)"
        yield warning(message, f"run the cluster as a systemd unit: {facts.ctl} up --boot")
    elif WSL not in facts.places:
        yield ok("a cluster outlives the session that starts it")
