"""The files that the generated builds use: the base image, the build contexts, and what ADD downloads."""

import bz2
import gzip
import io
import lzma
import os
import random
import struct
import subprocess
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

MTIME = 1_500_000_000
"""The modification time of the files. It is long ago, so that it differs from the time of any build."""


@dataclass(frozen=True)
class File:
    """A file, directory or link. ``kind`` is one of tarfile's types, and the content of a link is its target."""

    content: bytes = b""
    mode: int = 0o644
    kind: bytes = tarfile.REGTYPE
    owner: int = 0
    mtime: int = MTIME
    xattrs: Mapping[str, bytes] = field(default_factory=dict)


def directory(mode: int = 0o755, owner: int = 0) -> File:
    return File(b"", mode, tarfile.DIRTYPE, owner)


def symlink(target: str) -> File:
    return File(target.encode(), 0o777, tarfile.SYMTYPE)


def archive(files: Mapping[str, File], below: bytes = b"") -> bytes:
    """Create a tar archive of ``files``. It also has the programs and libraries of the archive ``below``."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        if below:
            with tarfile.open(fileobj=io.BytesIO(below)) as source:
                for member in source:
                    if member.name.startswith(("bin", "sbin", "lib", "usr")):
                        member.mtime = MTIME
                        tar.addfile(member, source.extractfile(member) if member.isfile() else None)
        for name, file in files.items():
            member = tarfile.TarInfo(name)
            member.type = file.kind
            member.mode = file.mode
            member.uid = member.gid = file.owner
            member.mtime = file.mtime
            for key, value in file.xattrs.items():
                member.pax_headers[f"SCHILY.xattr.{key}"] = value.decode()
            if member.isfile():
                member.size = len(file.content)
            else:
                member.linkname = file.content.decode()
            tar.addfile(member, io.BytesIO(file.content))
    return output.getvalue()


_NET_RAW = {"security.capability": struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)}
"""The attribute that ``setcap cap_net_raw+ep`` writes."""
_NOTE = {"user.note": b"kept"}
PAM_MODULE = "usr/pam_permit.so"
"""The path of the module that lets ``su`` succeed. It comes with the programs."""
BASE_IMAGE = {
    **{name: directory() for name in ("dev", "etc", "home", "proc", "root", "run", "sys", "var")},
    "etc/passwd": File(b"root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\nweb:x:33:33::/home/web:\n"),
    "etc/group": File(b"root:x:0:\nstaff:x:50:app\napp:x:1001:\nweb:x:33:\n"),
    "etc/motd": File(b"welcome\n", 0o640, owner=7),
    "etc/pam.d": directory(),
    "etc/pam.d/su": File(
        "".join(f"{kind} required /{PAM_MODULE}\n" for kind in ("auth", "account", "session")).encode()
    ),
    "etc/issue": symlink("motd"),
    "home/app": directory(0o750, 1000),
    "home/app/.cache": replace(directory(0o700, 1000), xattrs=_NOTE),
    "home/app/.profile": File(b"profile\n", 0o600, owner=1000, xattrs=_NOTE),
    "home/web": directory(0o711, 33),
    "home/web/ping": File(b"ping\n", 0o755, owner=33, xattrs=_NET_RAW),
    "home/web/site": directory(0o555, 33),
    "home/web/site/one": File(b"linked\n", 0o4755, owner=33),
    "home/web/site/two": File(b"home/web/site/one", 0o4755, tarfile.LNKTYPE, 33),
    "srv": directory(0o2775, 50),
    "srv/lib": directory(0o700, 7),
    "srv/lib/old": File(b"old\n"),
    "tmp": directory(0o1777),
    "var/run": symlink("../run"),
    "var/gone": symlink("/opt/gone"),
}
_PACKAGE = {
    "pkg": directory(0o750, 12),
    "pkg/tool": File(b"tool\n", 0o4755, owner=12),
    "pkg/same": File(b"pkg/tool", 0o4755, tarfile.LNKTYPE, 12),
    "pkg/link": symlink("tool"),
    "implied/deep/file": File(b"deep\n", 0o600, owner=13),
}
DOWNLOADS = {
    "file.txt": File(b"downloaded\n"),
    "index.html": File(b"index\n"),
    "pkg.tgz": File(gzip.compress(archive(_PACKAGE), mtime=0)),
}
TEXT_FILES = (
    *("a.txt", "b.txt", "run.sh", "package.json", "package-lock.json", ".env", "README.md", "my file", "ü.txt"),
    *("x[1].txt", "src/main.py", "src/a.txt", "src/.hidden", "src/lib/util.py", "src/lib/deep/data.json"),
    *("docs/a.txt", "docs/guide.md", "docs/lib/notes.md", "conf/lib", "conf/app.json"),
)
_OTHER_FILES = {
    "file-link": symlink("a.txt"),
    "dir-link": symlink("src/lib"),
    "absolute-link": symlink("/docs/guide.md"),
    "src/up": symlink("../b.txt"),
    "pkg.tar": File(archive(_PACKAGE)),
    "pkg.tgz": DOWNLOADS["pkg.tgz"],
    "dot.tar.bz2": File(bz2.compress(archive({".": directory(0o700, 5), "./a.txt": File(b"packed\n")}))),
    "lib.tar.xz": File(lzma.compress(archive({"lib/new": File(b"new\n")}))),
    "plain.gz": File(gzip.compress(b"not an archive", mtime=0)),
}
MARKED_FILES = {
    "marked": replace(directory(0o750), xattrs=_NOTE),
    "marked/noted": File(b"noted\n", xattrs=_NOTE),
    "marked/capable": File(b"capable\n", 0o755, xattrs=_NET_RAW),
}
"""Files with extended attributes."""


def generate_context(rng: random.Random, name: str) -> dict[str, File]:
    """Generate a context. Its files contain ``name``, so that one case does not get the cached layers of another."""
    files = {}
    for path in ("src", "src/lib", "src/lib/deep", "docs", "docs/lib", "conf", "empty"):
        files[path] = directory(rng.choice((0o755, 0o755, 0o700, 0o775, 0o2755, 0o1777)), rng.choice((0, 1234)))
    for number, path in enumerate(TEXT_FILES):
        mode = rng.choice((0o644, 0o644, 0o755, 0o600, 0o664, 0o444, 0o4755))
        files[path] = File(f"{path} of {name}\n".encode(), mode, owner=rng.choice((0, 1234)), mtime=MTIME + number)
    files |= _OTHER_FILES
    if rng.random() < 0.3:
        files[rng.choice(("src/broken", "docs/lib/broken", "broken"))] = symlink("nowhere")
    if rng.random() < 0.3:
        files["src/twin.py"] = replace(files["src/main.py"], content=b"src/main.py", kind=tarfile.LNKTYPE)
    return files


def write(root: Path, files: Mapping[str, File]) -> None:
    """Create the directory ``root`` with ``files``."""
    root.mkdir()
    with tarfile.open(fileobj=io.BytesIO(archive(files))) as tar:
        tar.extraction_filter = lambda member, path: member
        tar.extractall(root, numeric_owner=True)
    for name, file in files.items():  # tarfile does not set extended attributes, or the times of symbolic links
        for key, value in file.xattrs.items():
            os.setxattr(root / name, key, value)
        os.utime(root / name, (file.mtime, file.mtime), follow_symlinks=False)


def write_downloads(root: Path) -> None:
    """Create the directory that is served by HTTP and by git's protocol."""
    write(root, DOWNLOADS)
    write(root / "repo.git", {"top": File(b"top\n"), "sub": directory(), "sub/tool": File(b"tool\n", 0o755)})
    git = ["git", "-C", root / "repo.git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for command in ("init --initial-branch=main", "add .", "commit --message=first", "tag v1"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
