"""The machine code that the runtime embeds matches its assembly sources."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from knarr.cri_runtime.linux import calls
from knarr.cri_runtime.shim import reaper


@pytest.mark.parametrize("machine", calls.CODE)
@pytest.mark.parametrize("module", [calls, reaper], ids=["calls", "reaper"])
@pytest.mark.needs("as")
def test_the_code_matches_the_assembler_output(module: object, machine: str, tmp_path: Path) -> None:
    tools = "" if machine == os.uname().machine else f"{machine}-linux-gnu-"
    if shutil.which(f"{tools}as") is None:
        pytest.skip(f"{tools}as is not installed")
    source = Path(module.__file__)
    subprocess.run([f"{tools}as", "-o", tmp_path / "object", source.with_suffix(f".{machine}.S")], check=True)
    subprocess.run(
        [f"{tools}objcopy", "-O", "binary", "-j", ".text", tmp_path / "object", tmp_path / "code"], check=True
    )
    assembled = (tmp_path / "code").read_bytes().hex()
    assert module.CODE[machine].hex() == assembled, f"CODE of {source.name} should be, for {machine}: {assembled}"
