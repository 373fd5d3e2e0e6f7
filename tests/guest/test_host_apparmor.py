"""What the host's AppArmor profiles do to the programs of a user without root.

Debian's kernel does not restrict user namespaces, so it only shows which processes get the profile that allows them.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from shlex import quote

import pytest
from guest.machine import Guest
from guest.parts import NoGuest, prepare
from guest.shell import Shell

from knarr.ctl.local.host.rootless.apparmor import profile_name, profile_text
from knarr.ctl.local.state.userns_launcher import LAUNCHER
from knarr.linux.host_profiles import unload_command

ROOT = Path(__file__).parents[2]
SHARED = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
SECONDS = 1800
AS_USER = "setpriv --reuid 4321 --regid 4321 --clear-groups unshare --map-root-user --mount --net"
SOURCE = "/etc/apparmor.d/usr.sbin.mysqld"
PROFILE = "@{exec_path} = /usr/{,s}bin/mysqld*\nprofile mysql @{exec_path} flags=(attach_disconnected) {\n  file,\n}"
WITHOUT_SOURCE = "/opt/**/slapd flags=(attach_disconnected) { file, }"
PROGRAMS = ("/usr/sbin/mysqld", "/usr/bin/mysqld_safe", "/sbin/mysqld", "/opt/a/b/slapd", "/opt/slapd")
PREDICT = """
import sys
from knarr.ctl.local.host.rootless.namespaces import _set_up_namespaces
from knarr.linux.host_profiles import read_enforced

_set_up_namespaces(has_cgroup=False)
for path in sys.argv[1:]:
    print(next((f"{p.name} (enforce) {p.file}".strip() for p in read_enforced() if p.attaches_to(path)), "unconfined"))
"""
START_ZYGOTE = """
import pathlib, sys, time
from knarr.cri_runtime.pod.shim_client import Zygote

zygote = Zygote(sys.argv[1])
zygote.start()
process = pathlib.Path(f"/proc/{zygote._process.pid}")
while (process / "comm").read_text() != "knarr-zygote\\n":
    assert not zygote.failure(), zygote.failure()
    time.sleep(1)
print((process / "attr/current").read_text())
zygote.close()
"""

pytestmark = [pytest.mark.root, pytest.mark.timeout(SECONDS), pytest.mark.long]


@pytest.fixture(scope="module")
def shell() -> Iterator[Shell]:
    """A guest with the root file system of a container in /tmp/image. Each of its programs is cat."""
    try:
        parts = prepare()
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    with Guest(parts, SHARED, SECONDS) as guest:
        shell = Shell(guest)
        shell.types("chmod o+x /root; mkdir -p /tmp/image/proc /tmp/image/old")
        shell.types(f"for path in {' '.join(PROGRAMS)}; do install -D /usr/bin/busybox /tmp/image$path; done")
        yield shell


def labels_in_container(shell: Shell, launcher: str = "") -> list[str]:
    """The label that the kernel gives each of the programs."""
    enter = "mount --bind /tmp/image /tmp/image; cd /tmp/image; mount --rbind /proc proc; pivot_root . old"
    run = "; ".join(f"(exec -a cat {path} /proc/self/attr/current)" for path in PROGRAMS)
    return shell.types(f"{launcher} {AS_USER} bash -ec {quote(f'{enter}; {run}')}").splitlines()


def test_the_profiles_that_attach_are_found_and_can_be_unloaded(shell: Shell) -> None:
    shell.types(f"echo {quote(PROFILE)} >{SOURCE}; apparmor_parser -rK {SOURCE}")
    shell.types(f"echo {quote(WITHOUT_SOURCE)} | apparmor_parser -rK")
    labels = labels_in_container(shell)
    assert labels.count("mysql (enforce)") == 2 and "/opt/**/slapd (enforce)" in labels
    predicted = shell.types(f"cd /; {AS_USER} python -c {quote(PREDICT)} {' '.join(PROGRAMS)}").splitlines()
    assert predicted == [f"{label} {SOURCE}" if label.startswith("mysql") else label for label in labels]
    for name, file in (("mysql", SOURCE), ("/opt/**/slapd", "")):
        shell.types(unload_command(name, file).replace("sudo ", ""))
    assert set(labels_in_container(shell)) == {"unconfined"}


def test_the_shim_and_its_programs_inherit_the_printed_profile(shell: Shell) -> None:
    # AppArmor 3 does not know the rule for user namespaces.
    shell.types(f"echo {quote(profile_text())} | grep -v 'abi/4.0\\|^  userns,' | apparmor_parser -rK")
    label = f"{profile_name()} (unconfined)"
    assert shell.types(f"cd /; {AS_USER} python -c {quote(START_ZYGOTE)} {quote(str(LAUNCHER))}").strip() == label
    assert labels_in_container(shell, quote(str(LAUNCHER)))[-1] == label
