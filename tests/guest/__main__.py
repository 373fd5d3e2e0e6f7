"""``python -m tests.guest``: run a host command in a guest with Debian's kernel, pure cgroup v2 and AppArmor."""

import argparse
import os
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``guest``

from guest.installed import prepare_machine
from guest.machine import Guest
from guest.parts import NoGuest, prepare
from guest.session import GuestDied

ROOT = Path(__file__).parents[2]
SHARED = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
PATIENCE = "30"
"""How many times slower than the host an emulated guest may be."""


def main() -> int:
    """Run the command, and return its exit status, or 125 if the guest failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.guest", description=__doc__)
    parser.add_argument("--seconds", type=float, default=3600, help="stop the guest after so long (%(default)s)")
    parser.add_argument("--systemd", action="store_true", help="boot it with systemd, dockerd and a firewall")
    parser.add_argument("command", nargs="+", help="what to run there, in this directory")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the guest and its files are cleaned up
    environment = {"KNARR_TEST_PATIENCE": PATIENCE, "PYTHONUNBUFFERED": "1", "PATH": os.environ["PATH"]}
    try:
        parts = prepare_machine() if options.systemd else prepare()
        with Guest(parts, SHARED, options.seconds) as guest:
            return guest.run(options.command, Path.cwd(), environment)
    except NoGuest as err:
        print(f"tests.guest: no guest here: {err}", file=sys.stderr)
    except GuestDied as err:
        print(f"tests.guest: {err}", file=sys.stderr)
    return 125


if __name__ == "__main__":
    sys.exit(main())
