"""Checks of the place where the cluster runs, and of the rights of its user there. Pure."""

from collections.abc import Iterator

from ctl.doctor.facts import Facts, trial
from ctl.doctor.facts.place import CHROOT, CONTAINER, USER_NAMESPACE
from ctl.doctor.finding import Finding, error, note, ok
from ctl.local.rootless.ids import REMEDY

IN_CONTAINER = (
    "start the container with --privileged, or as a user other than root with --security-opt seccomp=unconfined "
    "--security-opt apparmor=unconfined --security-opt systempaths=unconfined (docs/ci.md)"
)
FOR_SWITCH = {
    "kernel.apparmor_restrict_unprivileged_userns": ("AppArmor restricts them", 0),
    "kernel.unprivileged_userns_clone": ("only root may have them", 1),
    "user.max_user_namespaces": ("they are switched off", 15000),
}
"""For each sysctl that denies user namespaces: what that means, and the value that allows them."""


def kind(facts: Facts) -> Iterator[Finding]:
    """Who runs the cluster, and where."""
    where = "".join(f" {'in' if each in (USER_NAMESPACE, CHROOT, CONTAINER) else 'on'} {each}" for each in facts.places)
    if CHROOT in facts.places and not any(mount.target == "/" for mount in facts.mounts):
        yield error("the root of this chroot is no mount point: containers do not start", _for_chroot(facts))
    else:
        yield ok(f"the cluster runs {'without root' if facts.user else 'as root'}{where}")


def rights(facts: Facts) -> Iterator[Finding]:
    """Whether the kernel allows what the start of a container needs."""
    if facts.refusal is None:
        yield ok("namespaces, mounts and networks can be made")
        return
    step, why = facts.refusal
    what = f"no container starts, since knarr may not {step} ({why})"
    if facts.user and facts.closed_switches and step in (trial.USER, trial.NAMESPACES, trial.MOUNT):
        switch = facts.closed_switches[0]
        meaning, value = FOR_SWITCH[switch]
        remedy = f"an administrator runs: sysctl -w {switch}={value} (a line in /etc/sysctl.d keeps it)"
        yield error(f"{what}: {meaning}", f"{remedy}, and {IN_CONTAINER}" if CONTAINER in facts.places else remedy)
    elif CHROOT in facts.places:
        yield error(what, _for_chroot(facts))
    elif step == trial.OVERLAY and (facts.user or USER_NAMESPACE in facts.places):
        yield error(what, "without root this needs Linux 5.11; an administrator may have to run: modprobe overlay")
    elif CONTAINER in facts.places:
        yield error(what, IN_CONTAINER)
    elif USER_NAMESPACE in facts.places:
        yield error(what, "run ctl as yourself, outside of this user namespace: it makes those that it needs")
    else:
        yield error(what, "run ctl outside of the sandbox, such as a restricted systemd unit, that refuses this")


def _for_chroot(facts: Facts) -> str:
    if facts.user:
        return "run ctl outside of the chroot: the kernel gives users no namespaces in one"
    return "leave the chroot, run 'mount --rbind DIR DIR' with its directory, and enter it again"


def ids(facts: Facts) -> Iterator[Finding]:
    """Whether containers can have other users than root."""
    if facts.user and not facts.has_further_ids:
        yield note("you have one user id: programs that change to another user fail in containers", REMEDY)
    else:
        yield ok("containers can have users of their own")
