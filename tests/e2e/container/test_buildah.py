"""The results of RUN in knarr and in buildah: each file's type, mode, owner, time and content, and the image config.

``tests/contract/images/test_buildah.py`` has the other instructions. Times are set by the commands themselves.
"""

import json
import os
import shutil
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest

CORPUS = {
    "what commands change": r"""
RUN echo a >/a && mkdir -m 700 /d && ln -s a /l && ln /a /h && chmod 4755 /a && chown 7:8 /d
RUN rm -r /usr/share/gone /keep/x && echo more >>/keep/y && mv /d /e && truncate -s 1M /sparse
RUN mkdir -p /keep/deep/er && rm -r /keep/deep && echo file >/keep/deep""",
    "what commands see": r"""
ARG given=argued
ENV A="two words" B=$given
WORKDIR /made/by/workdir
RUN echo "$A|$B|$given|$PWD|$HOME|$0" >said
USER 7:8
RUN id -u >/tmp/said; id -g >>/tmp/said; echo $PWD >>/tmp/said
USER 0""",
    "forms": r"""
RUN ["/bin/busybox", "sh", "-c", "echo $HOME '$HOME' >/exec"]
SHELL ["/bin/busybox", "sh", "-ec"]
RUN false || echo ${0} >/shell; \
    # in between
    echo second >>/shell
ENTRYPOINT ["x"]""",
    "mounts": r"""
RUN --mount=type=bind,source=file,target=/bound cat /bound >/copied
RUN --mount=type=tmpfs,target=/scratch echo x >/scratch/x
RUN --mount=type=cache,target=/cache echo x >/cache/x""",
}
"""The parts of one Dockerfile. Each writes its own files."""
FIRST = """FROM busybox AS one
COPY file /keep/x
COPY file /keep/y
COPY file /usr/share/gone/f
"""
LAST = """
RUN find / -xdev -type f -exec touch -h -d "2001-02-03 04:05:06" {} +
"""
IGNORED_PATHS = ("dev", "proc", "sys", "run", "etc/hosts", "etc/resolv.conf", "etc/hostname", "etc/mtab")
"""Paths where builders mount or create the files that containers need."""


def describe_tree(root: Path) -> dict[str, tuple[Any, ...]]:
    """Every file below a directory."""
    entries = {}
    for directory, subdirectories, files in os.walk(root):
        for name in [*subdirectories, *files]:
            path = Path(directory) / name
            st = path.lstat()
            inside = str(path.relative_to(root))
            if inside.startswith(IGNORED_PATHS):
                continue
            content = str(path.readlink()) if path.is_symlink() else path.read_bytes() if path.is_file() else ""
            mtime = int(st.st_mtime) if stat.S_ISREG(st.st_mode) else 0
            entries[inside] = (oct(st.st_mode), st.st_uid, st.st_gid, mtime, content)
    return entries


@pytest.fixture(scope="module")
def buildah(nodes: Any, tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Run buildah, which has the first node's busybox image, and return its output."""
    if shutil.which("buildah") is None:
        pytest.skip("buildah is not installed")
    directory = tmp_path_factory.mktemp("buildah")
    storage = ["--root", f"{directory}/root", "--runroot", f"{directory}/run", "--storage-driver", "vfs"]

    def run(*args: str) -> str:
        result = subprocess.run(["buildah", *storage, *args], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    nodes[0].ctl("image", "save", "busybox", "--format", "oci", "-o", f"{directory}/busybox.tar")
    run("tag", run("pull", "-q", f"oci-archive:{directory}/busybox.tar"), "localhost/busybox")
    return run


def test_buildah_agrees_on_commands(node: Any, buildah: Any, tmp_path: Path) -> None:
    context = tmp_path / "context"
    context.mkdir()
    (context / "file").write_text("content\n")
    (context / "Dockerfile").write_text(FIRST + "".join(CORPUS.values()) + LAST)
    node.ctl("image", "build", "-q", "-t", "ours", "-o", f"type=local,dest={tmp_path / 'ours'}", str(context))
    node.ctl("image", "build", "-q", "-t", "ours", str(context))
    buildah("bud", "-q", "--format", "docker", "--isolation", "chroot", "-t", "theirs", str(context))
    container = buildah("from", "--pull-never", "theirs")
    try:
        assert describe_tree(tmp_path / "ours") == describe_tree(Path(buildah("mount", container)))
        reference = json.loads(buildah("inspect", "--type", "image", "theirs"))["Docker"]["config"]
        [built] = json.loads(node.ctl("image", "inspect", "ours"))
        for name in ("Env", "WorkingDir", "Entrypoint", "Cmd", "User"):
            assert (built["Config"].get(name) or None) == (reference.get(name) or None), name
    finally:
        buildah("rm", container)
