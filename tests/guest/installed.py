"""The root file system of a guest that boots with systemd: Debian's packages, installed on top of the host's files."""

import hashlib
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from guest.parts import CACHE, LAYOUT, NoGuest, Parts, prepare
from support.cache_lock import cache_lock

HERE = Path(__file__).parent
PACKAGES = ("systemd-sysv", "udev", "dbus", "systemd-resolved", "docker.io", "ufw", "dnsmasq-base")
DESKTOP_PACKAGES = ("systemd-sysv", "udev", "dbus", "dbus-user-session", "libpam-systemd", "polkitd", "uidmap")
LIMA_PACKAGES = (*DESKTOP_PACKAGES, "openssh-server", "sudo", "python3-venv", "git")


def prepare_machine() -> Parts:
    """Return parts that include :data:`PACKAGES`, rebuilt when the host's packages change. Raises NoGuest."""
    return _prepare("installed", PACKAGES)


def prepare_desktop() -> Parts:
    """Return the parts of a guest with logins and a systemd for each user. Raises NoGuest."""
    return replace(_prepare("desktop", DESKTOP_PACKAGES), counts_instructions=True)


def prepare_lima() -> Parts:
    """Return the parts of a desktop guest that also has the packages of Lima's image and template. Raises NoGuest."""
    return replace(_prepare("lima", LIMA_PACKAGES), counts_instructions=True)


def _prepare(name: str, packages: Sequence[str]) -> Parts:
    parts = prepare()
    recipe = (HERE / "install.sh").read_bytes() + Path("/var/lib/dpkg/status").read_bytes()
    directory = CACHE / name
    tree = directory / hashlib.sha256(f"{LAYOUT} {packages}".encode() + recipe).hexdigest()[:16]
    with cache_lock(directory):
        if not tree.exists():
            shutil.rmtree(directory, ignore_errors=True)
            _install(directory / "new", parts.tree, packages)
            (directory / "new").rename(tree)
    return Parts(parts.kernel, tree, boots_systemd=True)


def _install(tree: Path, below: Path, packages: Sequence[str]) -> None:
    tree.mkdir(parents=True)
    log = tree.parent / "install.log"
    command = ["sh", HERE / "install.sh", tree.parent / "layer", *packages]
    with log.open("wb") as output, subprocess.Popen(command, stdout=subprocess.PIPE, stderr=output) as installer:
        unpacked = subprocess.run(["tar", "-C", tree, "-xf", "-"], stdin=installer.stdout, stderr=output, check=False)
    if installer.returncode or unpacked.returncode:
        raise NoGuest(f"the packages cannot be installed:\n{log.read_text(errors='replace')[-2000:]}")
    (tree.parent / "layer").rmdir()
    # The kernel's modules and what loads them, as in the other guest.
    subprocess.run(["cp", "-al", "--remove-destination", f"{below}/.", tree], check=True)
