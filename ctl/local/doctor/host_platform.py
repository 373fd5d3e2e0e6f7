"""Checks of the platform that the cluster runs on, and of the user's privileges there."""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts, container_check
from knarr.ctl.local.doctor.facts.host_platform import CHROOT, CONTAINER, GVISOR, USER_NAMESPACE
from knarr.ctl.local.doctor.finding import Finding, error, note, ok, warning
from knarr.ctl.local.doctor.kernel import GVISOR_REMEDY
from knarr.ctl.local.host.rootless import id_mapping, restrictions
from knarr.ctl.local.host.rootless.isolation import PTRACE, SETTING
from knarr.ctl.local.state.isolation import NOT_A_SANDBOX
from knarr.linux.host_profiles import SOURCES, unload_command

CONTAINER_REMEDY = (
    "start the container with 'docker run --privileged', or as a user other than root with "
    "--security-opt seccomp=unconfined --security-opt apparmor=unconfined "
    "--security-opt systempaths=unconfined (docs/test/ci.md)"
)
HOMES = ("/home", "/var/home", "/root", "/var/roothome")
"""The directories whose files SELinux labels as users' data."""
SERVERS = ("/usr/sbin/mysqld", "/usr/sbin/mariadbd", "/usr/sbin/slapd", "/usr/sbin/named")
"""Server binaries in popular images that a host's AppArmor profile may confine, because the paths are the same."""
SNAP_PATHS = ("/snap/", "/usr/lib/snapd/")
"""The directories of snap packages. Their AppArmor profiles are ignored, because images do not use these paths."""


def kind(facts: Facts) -> Iterator[Finding]:
    """Report whether the cluster runs as root, and whether it runs in a container, a chroot or WSL."""
    where = "".join(
        f" {'in' if place in (USER_NAMESPACE, CHROOT, CONTAINER) else 'on'} {place}" for place in facts.places
    )
    if CHROOT in facts.places and not any(mount.target == "/" for mount in facts.mounts):
        yield error("the root of this chroot is not a mount point: containers do not start", _chroot_remedy(facts))
    else:
        yield ok(f"the cluster runs {'without root' if facts.user else 'as root'}{where}")


def privileges(facts: Facts) -> Iterator[Finding]:
    """Check that knarr may create the namespaces, mounts and networks that containers need."""
    if facts.refusal is None:
        yield ok("namespaces, mounts and networks can be created")
        return
    step, reason = facts.refusal
    message = f"knarr is not permitted to {step} ({reason})"
    if facts.pod_isolation.needs_privileges:
        message = f"pods cannot start because {message}"
    if GVISOR in facts.places:
        yield error(message, GVISOR_REMEDY)
    elif (
        facts.user
        and facts.blocking_sysctls
        and step in (container_check.USER, container_check.NAMESPACES, container_check.MOUNT)
    ):
        sysctl = facts.blocking_sysctls[0]
        if CONTAINER in facts.places:
            remedy = f"{restrictions.sysctl_remedy(sysctl)}, and {CONTAINER_REMEDY}"
        else:
            remedy = restrictions.remedy(sysctl)
        yield error(f"{message}: {restrictions.RESTRICTIONS[sysctl].effect}", remedy)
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
    elif facts.user and step == container_check.SYSTEM:
        yield error(message, "run ctl outside of the sandbox that covers parts of /proc or /sys")
    else:
        yield error(message, "run ctl outside of the sandbox, such as a restricted systemd unit, that refuses this")


def isolation(facts: Facts) -> Iterator[Finding]:
    """Report how containers are isolated, and check that the host allows ptrace(2) if they need it."""
    if not facts.uses_ptrace:
        if facts.refusal is None:
            yield ok("containers are isolated with namespaces")
        else:
            remedy = f"set {SETTING}={PTRACE}, but that isolation {NOT_A_SANDBOX}"
            yield note("containers and pods could run without namespaces", remedy)
    elif facts.ptrace_refusal:
        remedy = "allow ptrace in the sandbox's seccomp profile, and set kernel.yama.ptrace_scope to 0 or 1"
        yield error(f"containers cannot start because this host forbids ptrace ({facts.ptrace_refusal})", remedy)
    else:
        gains = "privileged pods, CSI drivers, 'ctl intercept' and faster system calls"
        yield note(f"containers are isolated with ptrace, which {NOT_A_SANDBOX}. Namespaces would add {gains}")


def _chroot_remedy(facts: Facts) -> str:
    if facts.user:
        return "run ctl outside of the chroot: the kernel does not allow user namespaces in a chroot"
    return "leave the chroot, run 'mount --rbind DIR DIR' with its directory, and enter it again"


def apparmor(facts: Facts) -> Iterator[Finding]:
    """Check whether any of the host's AppArmor profiles would also confine programs in containers."""
    containers = "containers" if facts.user else "privileged containers"
    profiles = [profile for profile in facts.apparmor_profiles if not profile.pattern.startswith(SNAP_PATHS)]
    others = []
    for profile in profiles:
        server = next(filter(profile.attaches_to, SERVERS), None)
        if server is None:
            others.append(profile)
            continue
        text = f"the host's AppArmor profile {profile.name} also confines {server} in {containers}, so it may fail"
        remedy = f"unless the host's own server needs that profile: {unload_command(profile.name, profile.file)}"
        yield (warning if facts.user else note)(text, remedy)
    if others and facts.user:
        names = ", ".join(profile.name for profile in others)
        command = f"sudo apparmor_parser -R {SOURCES}/FILE"
        if len(others) == 1:
            command = unload_command(others[0].name, others[0].file)
        text = f"AppArmor profiles of the host also confine programs with the same paths in containers: {names}"
        yield note(text, f"only if 'ctl why' names one of these profiles, unload it: {command}")
    elif len(others) == len(profiles):
        yield ok(f"no AppArmor profile of the host applies to {'' if facts.user else 'unprivileged '}containers")


def selinux(facts: Facts) -> Iterator[Finding]:
    """Check that SELinux allows systemd to start the cluster at boot."""
    if not facts.enforces_selinux:
        yield ok("SELinux is not enforcing")
    elif not facts.user and (
        python := next((path for path in facts.interpreter_paths if any(map(path.is_relative_to, HOMES))), None)
    ):
        message = f"SELinux does not let systemd execute {python} in a home directory, so 'ctl up --boot' fails"
        remedy = "install knarr outside the home directories, for example in a virtual environment in /opt/knarr"
        yield (warning if facts.starts_at_boot else note)(message, remedy)
    else:
        yield ok("SELinux is enforcing; containers get no label")


def ids(facts: Facts) -> Iterator[Finding]:
    """Check that containers can run as users other than root."""
    if facts.user and not facts.has_subordinate_ids and facts.pod_isolation.needs_privileges:
        text = "you have no subordinate user IDs: a container's users are emulated, which slows down file access"
        yield note(text, id_mapping.remedy())
    else:
        yield ok("containers can run as any user")
