"""The commands that free space work on a disk that has no byte or no inode left, with and without root."""

import subprocess
import sys

import pytest
from support.rootless_host import USER, Computer

FILL = """
import itertools, os, sys, tempfile
try:
    if sys.argv[2] == "bytes":
        file = os.open(f"{sys.argv[1]}/fill", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        for _ in itertools.count():
            os.write(file, bytes(1 << 20))
    for _ in itertools.count():
        os.close(tempfile.mkstemp(dir=sys.argv[1], prefix="fill")[0])
except OSError as err:
    sys.exit(err.errno != 28)
"""

pytestmark = pytest.mark.root


@pytest.mark.parametrize(
    ("lacking", "is_root"),
    [
        pytest.param(("bytes", "inodes"), False, id="both-rootless"),
        pytest.param(("bytes",), True, id="bytes-root", marks=pytest.mark.long),
        pytest.param(("inodes",), False, id="inodes-rootless", marks=pytest.mark.long),
    ],
)
def test_space_can_be_freed(lacking, is_root):
    with Computer() as computer:
        disk = computer.directory / "disk"
        disk.mkdir()
        enter = ["nsenter", "-t", str(computer.pid), "-n", "-m"]
        subprocess.run([*enter, "mount", "-t", "tmpfs", f"-osize=64m,nr_inodes=3000,uid={USER}", "d", disk], check=True)

        def ctl(*words, fails=False):
            command = [*(enter if is_root else computer.as_user), sys.executable, "-P", "-m", "knarr.ctl"]
            result = subprocess.run([*command, f"--state-dir={disk}/s", *words], capture_output=True, text=True)
            assert bool(result.returncode) == fails, result.stderr
            return result.stderr if fails else result.stdout

        def on_full_disk(*words, fails=False):
            for resource in lacking:
                subprocess.run([*enter, sys.executable, "-c", FILL, disk, resource], check=True)
            return ctl(*words, fails=fails)

        try:
            ctl("image", "from-host", "true", "--tag", "first")
            ctl("image", "from-host", "false", "--tag", "second")
            ctl("container", "create", "--name=idle", "second")
            for command in ("container volume create more", "container create second", "image tag first third"):
                error = on_full_disk(*command.split(), fails=True)
                assert f"free some space on the disk of {disk}/s, " in error and "Errno" not in error
            assert "Deleted" in on_full_disk("image", "rm", "first")
            assert on_full_disk("container", "rm", "idle") == "idle\n"
            on_full_disk("down")
            assert "Deleted" in on_full_disk("image", "rm", "second")  # starts the runtime
            on_full_disk("down", "--purge")
        finally:
            subprocess.run([*enter, "find", disk, "-maxdepth", "1", "-name", "fill*", "-delete"], check=True)
            ctl("down", "--purge")
