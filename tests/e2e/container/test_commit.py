"""Creating images from containers: commit, export and import."""

import io
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

BUSYBOX_SH = ("busybox", "busybox", "sh", "-c")


def test_commit_and_export_have_what_the_container_changed(node: Any) -> None:
    script = "echo new >/new; busybox mkdir /dir; busybox rm /etc/gone; echo v >/vol/in"
    node.container(
        "run", "--name", "first", *BUSYBOX_SH, "busybox mkdir -p /etc; echo x >/etc/gone; echo y >/etc/stays"
    )
    assert node.container("commit", "first", "base:1").startswith("sha256:")
    node.container("run", "--name", "second", "-v", "/vol", "-e", "A=1", "base:1", *BUSYBOX_SH[1:], script)
    change = 'CMD ["busybox", "sh", "-c", "echo $A $(busybox cat /new) $(busybox ls /etc /vol)"]'
    node.container("commit", "-m", "why", "-c", change, "second", "mine")
    output = node.container("run", "--rm", "mine")
    assert output.startswith("1 new ") and "stays" in output and "gone" not in output and " in" not in output
    assert "why" in node.ctl("image", "history", "mine")
    command = [sys.executable, "-m", "knarr.ctl", *node.flags, "container", "export", "second"]
    packed = subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        names = archive.getnames()
    assert {"new", "dir", "etc/stays"} <= {*names} and "etc/gone" not in names


def test_an_archive_of_files_becomes_an_image(node: Any, tmp_path: Path) -> None:
    node.container("run", "--name", "first", *BUSYBOX_SH, "echo old >/old")
    archive = tmp_path / "root.tar"
    node.container("export", "-o", str(archive), "first")
    change = 'CMD ["busybox", "cat", "/old"]'
    assert node.ctl("image", "import", "-c", change, str(archive), "flat:1").startswith("sha256:")
    assert node.container("run", "--rm", "flat:1") == "old\n"
    refused = node.run("image", "import", "-c", "EXPOSE web", str(archive))
    assert refused.returncode == 1 and refused.stderr.startswith("error: --change 'EXPOSE web': EXPOSE takes ports")
    archive.write_text("text")
    assert "this is not a tar archive" in node.run("image", "import", str(archive)).stderr
