"""``ctl store`` against a running store."""

import subprocess
import sys
from typing import Any

from knarr.raftstore.client import Client


def ctl(*words: str) -> bytes:
    return subprocess.run(
        [sys.executable, "-m", "knarr.ctl", *words], capture_output=True, timeout=30, check=True
    ).stdout


async def test_keys_and_values_are_printed_verbatim(start_knarr: Any) -> None:
    server = start_knarr()
    async with Client([server.url]) as client:
        await client.put(b"k\xff", b"\x00v")
    assert ctl("--endpoints", server.url, "store", "get", "k", "--prefix") == b"k\xff\n\x00v\n"
