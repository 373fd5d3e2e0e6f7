"""``python -m tests.fresh``: run ``make test`` on the last commit, in a minimal Debian root that has never run it.

A test that needs a system package, but lacks the marker ``needs``, fails there. This needs root and debootstrap.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package

from versions.interpreters import Missing, bootstrap, command_in

PROJECT = Path(__file__).parents[1]
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


def main() -> int:
    """Return the exit status of ``make test``, or 1 if that has installed a system package."""
    pristine = PROJECT / ".cache" / "minimal"
    if not pristine.exists():
        try:
            bootstrap(pristine, "bookworm", "python3", "make", "git")
        except Missing as error:
            sys.exit(str(error))
    with tempfile.TemporaryDirectory(prefix="fresh-", dir="/var/tmp") as directory:
        root = Path(directory, "root")
        clone = Path(directory, "knarr")
        subprocess.run(["cp", "--archive", pristine, root], check=True)
        shutil.copy("/etc/hosts", root / "etc/hosts")  # Debian's installer writes it, but debootstrap does not
        subprocess.run(["git", "clone", "--quiet", PROJECT, clone], check=True)
        status = subprocess.call([*command_in(root, clone), "env", f"PATH={PATH}", "make", "-C", clone, "test"])
        if (root / "var/lib/dpkg/status").read_bytes() != (pristine / "var/lib/dpkg/status").read_bytes():
            sys.exit("make test has installed system packages")
    return status


if __name__ == "__main__":
    sys.exit(main())
