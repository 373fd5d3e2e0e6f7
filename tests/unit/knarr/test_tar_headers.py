"""The fast encoder of tar headers gives the bytes of tarfile, on which the IDs of built images depend."""

import random
import tarfile

from knarr.trees.entry import Entry
from knarr.trees.pack import encode_header

UNUSUAL = {
    "name": ["n" * 99, "n" * 100, "n" * 101, "café", "\udce9", "a/", "a//", ""],
    "type": [tarfile.SYMTYPE, tarfile.CHRTYPE, tarfile.LNKTYPE],
    "mode": [0, 0o7777, 0o100644],
    "uid": [8**7 - 1, 8**7],
    "gid": [1000, 2**32 - 2],
    "size": [1, 8**11 - 1, 8**11],
    "mtime": [-1, 1.5, 8**11 - 1, 8**11],
    "linkname": ["target"],
    "pax_headers": [{"SCHILY.xattr.user.a": "b"}],
}


def test_headers_equal_those_of_tarfile():
    rng = random.Random(0)
    for _ in range(2000):
        entry = tarfile.TarInfo("lib/index.js")
        entry.type = rng.choice([tarfile.REGTYPE, tarfile.DIRTYPE])
        for field in rng.sample(list(UNUSUAL), rng.randrange(4)):
            setattr(entry, field, rng.choice(UNUSUAL[field]))
        ours = Entry(entry.name, entry.type, entry.mode, entry.uid, entry.gid, entry.size, int(entry.mtime * 10**9))
        ours.linkname = entry.linkname
        ours.xattrs = {"user.a": b"b"} if entry.pax_headers else {}
        assert encode_header(ours, exact_times=entry.mtime == 1.5) == entry.tobuf(tarfile.PAX_FORMAT, "utf-8"), (
            entry.get_info()
        )
