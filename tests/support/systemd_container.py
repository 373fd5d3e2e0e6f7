"""Shell commands that boot systemd in a container, whose image has the files of the host's Debian packages."""

import shlex
from pathlib import Path

SYSTEMD = Path("/lib/systemd")
HELPERS = ("systemd-shutdown", "systemd-executor")
UNITS = (
    *("multi-user.target", "basic.target", "sysinit.target"),
    *("halt.target", "systemd-halt.service", "shutdown.target", "umount.target", "final.target"),
)
"""Only these are copied. Others, such as udev's, would change the host."""
SERVICE = """\
[Unit]
After=basic.target
[Service]
ExecStart=busybox sleep 1d
ExecStop=busybox touch /stopped
MemoryMax=50M
"""
OPTIONS = "--tty --privileged --cgroupns=private --tmpfs /run --stop-signal SIGRTMIN+3 --env container=docker"
INIT = f"{SYSTEMD}/systemd --unit=multi-user.target"
GUARDED_INIT = (
    f"sh -ec 'busybox mount --bind /proc/sys /proc/sys; busybox mount -o remount,bind,ro /proc/sys; exec {INIT}'"
)
"""With root, systemd would raise the host's fs.file-max."""
BOOTED = "Reached target.*Multi-User System"
"""The line of the log for which kind waits."""


def create_image() -> str:
    helpers = [str(SYSTEMD / name) for name in HELPERS if (SYSTEMD / name).exists()]
    units = [f"--include={SYSTEMD}/system/{name}" for name in UNITS]
    return shlex.join(
        [
            "ctl",
            "image",
            "from-host",
            "--tag=systemd:host",
            f"{SYSTEMD}/systemd",
            "systemctl",
            "busybox",
            *helpers,
            *units,
        ]
    )


def run(command: str) -> str:
    return f"ctl container run --detach --name machine {OPTIONS} systemd:host {command}"


def has_booted(times: int) -> str:
    return f"test $(ctl container logs machine | grep -c '{BOOTED}') = {times}"


def start_service() -> str:
    """Prints the service's cgroups, as its process sees them."""
    script = f"""busybox mkdir -p /etc/systemd/system; printf %s {shlex.quote(SERVICE)} >/etc/systemd/system/app.service
        systemctl start app; busybox cat /proc/$(systemctl show --value --property=MainPID app)/cgroup"""
    return f"ctl container exec machine sh -ec {shlex.quote(script)}"


RESTART = "ctl container restart --timeout 900 machine"
HAS_STOPPED_SERVICE = "ctl container exec machine busybox test -e /stopped"
