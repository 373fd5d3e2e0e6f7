"""``ctl doctor`` in environments where containers cannot start or a user lacks a prerequisite."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator

import pytest
from support.rootless_host import USER, Computer

pytestmark = pytest.mark.root

AS_USER = f"setpriv --reuid={USER} --regid={USER} --clear-groups"
PLAIN_CHROOT = """mount -t tmpfs new /run; mkdir /run/root
for each in /*; do
    if [ -L $each ]; then cp -P $each /run/root; elif [ -d $each -a $each != /run ]; then
        mkdir /run/root$each; mount --rbind $each /run/root$each
    fi
done"""


@pytest.fixture(scope="module")
def computer() -> Iterator[Computer]:
    with Computer() as computer:
        yield computer


def findings(computer: Computer, setup: str, prefix: str) -> dict[str, str]:
    """Return each check's findings as text, after root has run ``setup`` in a new mount namespace."""
    doctor = shlex.join(
        [sys.executable, "-P", "-m", "knarr.ctl", "--state-dir", str(computer.home / "x"), "doctor", "-ojson"]
    )
    enter_namespaces = ["nsenter", "-t", str(computer.pid), "-n", "-m", "unshare", "--mount", "sh", "-ec"]
    result = subprocess.run(
        [*enter_namespaces, f"{setup}\nHOME={computer.home} exec {prefix} {doctor}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.stdout, result.stderr
    report = json.loads(result.stdout)
    texts = {"ready": str(report["ready"])}
    for finding in report["findings"]:
        texts[finding["check"]] = texts.get(finding["check"], "") + "{level}: {text}; {remedy}\n".format(**finding)
    return texts


def test_an_unprivileged_user_is_ready_and_every_check_runs(computer: Computer) -> None:
    texts = findings(computer, "", AS_USER)
    assert texts["ready"] == "True" and not [text for text in texts.values() if "not checked" in text or "sudo" in text]
    assert texts["place-ids"].startswith("ok") and "CPU is not limited" in texts["cgroup-version"]
    assert not list(computer.home.iterdir())


@pytest.mark.parametrize(
    ("setup", "prefix", "check", "is_ready", "remedy"),
    [
        ("mount --bind /dev/null /etc/subuid", AS_USER, "place-ids", True, "/etc/subuid"),
        ("", f"{AS_USER} --no-new-privs", "place-ids", True, "no subordinate user IDs"),
        ("", f"{AS_USER} --bounding-set=-sys_admin,-setuid", "place-ids", False, "setcap"),
        ("", f"{AS_USER} unshare --map-root-user", "place-rights", False, "outside of this user namespace"),
        (PLAIN_CHROOT, "chroot /run/root", "place-rights", False, "mount --rbind"),
        (PLAIN_CHROOT, f"chroot /run/root {AS_USER}", "place-kind", False, "outside of the chroot"),
        ("", "setpriv --bounding-set=-net_admin", "place-rights", False, "change the network"),
    ],
    ids=[
        "no subuid",
        "no new privileges",
        "newuidmap fails",
        "user namespace",
        "chroot",
        "user's chroot",
        "no network",
    ],
)
def test_each_broken_environment_gets_its_remedy(
    computer: Computer, setup: str, prefix: str, check: str, is_ready: bool, remedy: str
) -> None:
    texts = findings(computer, f"{setup}\nexport KNARR_ISOLATION=namespaces", prefix)  # ptrace works on most of them
    assert texts["ready"] == str(is_ready) and remedy in texts[check]
