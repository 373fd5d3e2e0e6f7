"""Makes the archives with which test_go_tar.py compares knarr and Go."""

import os
import random
import subprocess
from pathlib import Path

LONG = "long" * 30
COMMANDS = [
    *(f"tar --format={form} -c app" for form in ("gnu", "oldgnu", "posix")),
    *(f"tar --format={form} -c app/first app/hard app/link" for form in ("ustar", "v7")),
    f"tar --format=ustar -c app/{LONG}/third",
    f"tar --format=gnu -G -c app/first app/hard app/link app/{LONG}/third",
    "tar --format=gnu -G -c app",
    "tar --format=gnu --label=backup --owner=a:3000000000 --mtime=@-5 -c app/first",
    "tar --format=gnu --sparse -c app",
    *(f"tar --format=posix --sparse --sparse-version={version} -c app" for version in ("0.0", "0.1", "1.0")),
    "tar --format=posix --pax-option=uid=7,mtime=9 -c app/first app/link",
    "tar --format=posix --xattrs --owner=a:3000000000 --mtime=@-5.25 -c app/first -C / dev/null",
    *(f"bsdtar --format={form} -cf - app" for form in ("pax", "paxr", "gnutar")),
    *(f"bsdtar --format={form} -cf - app/first app/hard app/link" for form in ("ustar", "v7tar")),
    "busybox tar -c app",
    "git init -q && git add app && git -c user.name=a -c user.email=a@b commit -qm a && git archive HEAD",
]


def written_by_programs(directory: Path) -> dict[str, bytes]:
    """Return the archive that each command writes for a tree with long names, links and holes."""
    app = directory / "app"
    (app / LONG).mkdir(parents=True)
    for name in ("first", "caf\u00e9", "latin\udce9", f"{LONG}/third"):
        (app / name).write_bytes(b"text\n")
    (app / "hard").hardlink_to(app / "first")
    (app / "link").symlink_to("first")
    (app / "long-link").symlink_to(f"{LONG}/third")
    with (app / LONG / "holes").open("wb") as file:
        for offset in range(1, 7):  # a header in GNU's old format has room for four regions
            os.pwrite(file.fileno(), b"data", offset << 13)
    with (app / "empty-hole").open("wb") as file:
        file.truncate(1 << 13)
    anonymous = {**os.environ, "TAR_OPTIONS": "--numeric-owner"}
    return {
        command: subprocess.run(
            ["sh", "-c", command], cwd=directory, env=anonymous, capture_output=True, check=True
        ).stdout
        for command in COMMANDS
    }


def _number(rng: random.Random, value: int, width: int) -> bytes:
    if value < 0 or value >= 8 ** (width - 1) or rng.random() < 0.05:
        return (value % 256**width | 1 << 8 * width - 1).to_bytes(width)
    return rng.choice([b"%0*o\0", b"%0*o ", b"%*o\0", b"0%0*o", b"\0%0*o"]) % (width - 1, value)


def _member(rng: random.Random, name: bytes, kind: bytes, data: bytes, size: int) -> bytes:
    """Return a header in a random format, followed by its data."""
    times = _number(rng, 1_700_000_000, 12) * 2
    magic, tail = rng.choice(
        [
            (b"ustar\x0000", rng.choice([b"", b"dir", b"d" * 155])),
            (b"ustar\x0000", b"s" * 131 + times + bytes(8) + b"tar\0"),
            (b"ustar  \0", rng.choice([b"", times, b"dir", b"caf\xe9"])),
            (bytes(8), rng.choice([b"", b"junk"])),
        ]
    )
    owner = [_number(rng, rng.choice([0, 1000, 1 << 31]), 8) for _ in range(2)]
    mtime = _number(rng, rng.choice([0, -5, 1_700_000_000, 1 << 33]), 12)
    head = b"".join(
        [name.ljust(100, b"\0"), _number(rng, rng.randrange(0o10000), 8), *owner, _number(rng, size, 12), mtime]
    )
    link = rng.choice([b"", b"target", b"t" * 100]).ljust(100, b"\0")
    rest = (kind + link + magic + bytes(64) + _number(rng, 1, 8) + _number(rng, 3, 8) + tail).ljust(356, b"\0")
    checksum = sum(memoryview(head + b" " * 8 + rest).cast(rng.choice("BBb")))
    return head + b"%06o\0 " % checksum + rest + data + bytes(-len(data) % 512)


def _records(rng: random.Random, size: int) -> bytes:
    choices = [
        *(b"path=" + path for path in (b"", b"pax/caf\xe9", b"pax/dir/", b"a=b\nc")),
        *(b"linkpath=", b"linkpath=pax", b"uid=", b"uid=4000000000", b"gid=7", b"size=%d" % size, b"comment=\0"),
        *(b"mtime=" + time for time in (b"", b"5", b"-1.25", b"1700000000.1234567891")),
        *(b"SCHILY.xattr.user.a=", b"SCHILY.xattr.user.b=\0\xff", b"hdrcharset=BINARY", b"GNU.sparse.name=other"),
    ]
    return b"".join(b"%03d %s\n" % (len(text) + 5, text) for text in rng.choices(choices, k=rng.randrange(4)))


def generate(rng: random.Random) -> bytes:
    """Return an archive that mixes the formats freely. A few end inside their last entry, or have a stray block."""
    archive = b""
    for _ in range(rng.randrange(1, 4)):
        size = rng.choice([0, 1, 512, 513])
        for kind in rng.choices([b"x", b"x", b"g", b"L", b"K"], k=rng.randrange(3)):
            data = _records(rng, size) if kind in b"xg" else rng.choice([b"\0", b"long/name\0", b"long/dir/"])
            archive += _member(rng, b"extension", kind, data, len(data))
        kind = rng.choice([b"0", b"0", b"\0", b"1", b"2", b"3", b"5", b"6", b"7", b"D"])
        name = rng.choice([b"file", b"dir/", b"caf\xe9", b"n" * 100])
        last_header = len(archive)
        has_data = kind in b"0\x007D" and not (kind == b"\0" and name.endswith(b"/"))
        archive += _member(rng, name, kind, b"x" * size if has_data else b"", size)
    ending = rng.choice([bytes(1024)] * 6 + [b"", bytes(512), bytes(512) + archive, b"junk" * 128])
    return archive[: rng.randrange(last_header + 1, len(archive))] if rng.random() < 0.05 else archive + ending
