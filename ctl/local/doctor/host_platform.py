"""Checks of the platform that the cluster runs on, and of the user's privileges there. Pure."""

from collections.abc import Iterator

from ctl.local.doctor.facts import Facts, container_check
from ctl.local.doctor.facts.host_platform import CHROOT, CONTAINER, USER_NAMESPACE
from ctl.local.doctor.finding import Finding, error, note, ok
from ctl.local.host.rootless.id_mapping import REMEDY

CONTAINER_REMEDY = (
    "start the container with --privileged, or as a user other than root with --security-opt seccomp=unconfined "
    "--security-opt apparmor=unconfined --security-opt systempaths=unconfined (docs/guides/ci.md)"
)
SYSCTL_REMEDIES = {
    "kernel.apparmor_restrict_unprivileged_userns": ("AppArmor restricts them", 0),
    "kernel.unprivileged_userns_clone": ("only root may create them", 1),
    "user.max_user_namespaces": ("they are disabled", 15000),
}
"""For each sysctl that denies user namespaces: what that means, and the value that allows them."""


def kind(facts: Facts) -> Iterator[Finding]:
    """Who runs the cluster, and where."""
    where = "".join(
        f" {'in' if place in (USER_NAMESPACE, CHROOT, CONTAINER) else 'on'} {place}" for place in facts.places
    )
    if CHROOT in facts.places and not any(mount.target == "/" for mount in facts.mounts):
        yield error("the root of this chroot is not a mount point: containers do not start", _chroot_remedy(facts))
    else:
        yield ok(f"the cluster runs {'without root' if facts.user else 'as root'}{where}")


def privileges(facts: Facts) -> Iterator[Finding]:
    """Whether the kernel allows what the start of a container needs."""
    if facts.refusal is None:
        yield ok("namespaces, mounts and networks can be created")
        return
    step, reason = facts.refusal
    message = f"containers cannot start because knarr is not permitted to {step} ({reason})"
    if (
        facts.user
        and facts.blocking_sysctls
        and step in (container_check.USER, container_check.NAMESPACES, container_check.MOUNT)
    ):
        sysctl = facts.blocking_sysctls[0]
        meaning, value = SYSCTL_REMEDIES[sysctl]
        remedy = f"ask an administrator to run: sysctl -w {sysctl}={value} (add it to /etc/sysctl.d to persist it)"
        yield error(
            f"{message}: {meaning}", f"{remedy}, and {CONTAINER_REMEDY}" if CONTAINER in facts.places else remedy
        )
    elif CHROOT in facts.places:
        yield error(message, _chroot_remedy(facts))
    elif step == container_check.OVERLAY and (facts.user or USER_NAMESPACE in facts.places):
        yield error(message, "without root this needs Linux 5.11; an administrator may have to run: modprobe overlay")
    elif CONTAINER in facts.places:
        yield error(message, CONTAINER_REMEDY)
    elif USER_NAMESPACE in facts.places:
        yield error(
            message, "run ctl as yourself, outside of this user namespace: it creates the namespaces that it needs"
        )
    else:
        yield error(message, "run ctl outside of the sandbox, such as a restricted systemd unit, that refuses this")


def _chroot_remedy(facts: Facts) -> str:
    if facts.user:
        return "run ctl outside of the chroot: the kernel does not allow user namespaces in a chroot"
    return "leave the chroot, run 'mount --rbind DIR DIR' with its directory, and enter it again"


def ids(facts: Facts) -> Iterator[Finding]:
    """Whether containers can run as users other than root."""
    if facts.user and not facts.has_subordinate_ids:
        yield note("you have no subordinate user IDs: programs that switch to another user fail in containers", REMEDY)
    else:
        yield ok("containers can run as any user")
