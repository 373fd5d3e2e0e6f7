"""Runs shell commands in a guest, as a user would."""

import sys
from pathlib import Path

from guest.machine import Guest

PATH = f"{Path(sys.prefix)}/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
STATE = "ctl status; tail -n 15 /var/lib/knarr/logs/*.log; free -m; dmesg | grep -i 'out of memory\\|oom' | tail"
"""Prints the state of the cluster and the guest after a failed step."""


def fetch(address: str) -> str:
    """Return the command that prints a web server's index page."""
    return f"busybox timeout 60 busybox wget -qO- http://{address}/index.html"


class Shell:
    """A shell in the guest, in which a user types commands."""

    def __init__(self, guest: Guest) -> None:
        self.guest = guest

    def tries(self, script: str) -> tuple[int, str]:
        """Run a shell script, and return its exit status and output."""
        output: list[bytes] = []
        environment = {"PATH": PATH, "KNARR_TEST_PATIENCE": "30"}
        status = self.guest.run(["sh", "-c", script], Path("/root"), environment, output.append)
        text = b"".join(output).decode(errors="replace")
        print(f"$ {script}\n{text}", end="")
        return status, text

    def types(self, script: str) -> str:
        """The output of a script that must succeed."""
        status, text = self.tries(script)
        if status:
            self.tries(STATE)
        assert status == 0, f"{script!r} ended with status {status}:\n{text}"
        return text

    def waits_for(self, script: str, seconds: int = 600) -> str:
        """Retry a script until it succeeds, and return its output. The stderr of the attempts is discarded.

        Each pause is twice as long as the attempt, because the guest is slow and has other work to do.
        """
        pause = "now=$(date +%s); [ $now -lt $end ] || exit 1; sleep $((2 + 2 * (now - began)))"
        attempt = f"began=$(date +%s); (exec 2>/dev/null; {script}; exit)"
        return self.types(f"end=$(($(date +%s) + {seconds})); until {attempt}; do {pause}; done")
