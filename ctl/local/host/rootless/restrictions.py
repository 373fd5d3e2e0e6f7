"""Finds the sysctls that deny user namespaces to ordinary users, and explains how to lift each restriction."""

import shlex
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.local.host.rootless.apparmor import profile_name


class Restriction(NamedTuple):
    """What a sysctl does to user namespaces, and the values with which it blocks and allows them."""

    effect: str
    blocking_value: int
    allowing_value: int


SYSCTL_DIR = Path("/proc/sys")
APPARMOR_SYSCTL = "kernel.apparmor_restrict_unprivileged_userns"
RESTRICTIONS = {
    "kernel.unprivileged_userns_clone": Restriction("only root may create them", 0, 1),
    "user.max_user_namespaces": Restriction("they are disabled", 0, 15000),
    APPARMOR_SYSCTL: Restriction("AppArmor restricts them", 1, 0),
}
"""Maps each sysctl to its restriction. AppArmor's is last, because it stays set even once knarr's profile is loaded."""


def blocking_sysctls() -> list[str]:
    """Return the names of the sysctls that currently block unprivileged user namespaces."""
    names = []
    for name, restriction in RESTRICTIONS.items():
        with suppress(OSError):
            if int((SYSCTL_DIR / name.replace(".", "/")).read_text()) == restriction.blocking_value:
                names.append(name)
    return names


def sysctl_remedy(sysctl: str) -> str:
    """Return the advice to lift a restriction for all programs."""
    setting = f"{sysctl}={RESTRICTIONS[sysctl].allowing_value}"
    return f"ask an administrator to run: sysctl -w {setting} (add it to /etc/sysctl.d to persist it)"


def remedy(sysctl: str) -> str:
    """Return the advice to lift a restriction. For AppArmor, it ends with the command that loads knarr's profile."""
    if sysctl != APPARMOR_SYSCTL:
        return sysctl_remedy(sysctl)
    # Each installation has its own profile, and the ctl on the PATH may belong to another one.
    print_profile = shlex.join([sys.executable, "-P", "-m", "knarr.ctl", "doctor", "--apparmor-profile"])
    file = f"/etc/apparmor.d/{profile_name()}"
    for_all = f"'sudo sysctl -w {sysctl}=0' allows them for all programs"
    load_profile = f"{print_profile} | sudo tee {file} && sudo apparmor_parser -r {file}"
    return f"{for_all}. To allow them only for knarr, run: {load_profile}"
