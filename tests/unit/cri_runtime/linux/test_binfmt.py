"""Which architectures have an emulator, according to binfmt_misc."""

import errno
import platform
from pathlib import Path
from unittest.mock import Mock

import pytest

from knarr.cri_runtime.linux import binfmt
from knarr.cri_runtime.linux.binfmt import has_interpreter

QEMU = """{state}
interpreter /usr/libexec/qemu-binfmt/aarch64-binfmt-P
flags: {flags}
offset 0
magic 7f454c460201010000000000000000000200b700
mask ffffffffffffff00fffffffffffffffffeffffff
"""


@pytest.mark.parametrize(
    ("architecture", "state", "flags", "expected"),
    [
        ("arm64", "enabled", "POCF", True),
        ("riscv64", "enabled", "POCF", False),
        ("arm64", "disabled", "POCF", False),
        ("arm64", "enabled", "P", False),  # the kernel would look for the interpreter in the image
        ("nosuch", "enabled", "F", False),
    ],
)
def test_an_interpreter_is_matched_by_the_elf_header(architecture: str, state: str, flags: str, expected: bool) -> None:
    python = "enabled\ninterpreter /usr/bin/python3\nflags: F\noffset 0\nmagic a70d0d0a\n"
    assert has_interpreter(architecture, [python, QEMU.format(state=state, flags=flags)]) == expected


@pytest.mark.parametrize(
    ("machine", "is_mounted", "expected"),
    [
        ("x86_64", False, ["amd64", "386"]),
        ("x86_64", True, ["amd64", "386", "arm64"]),
        ("aarch64", False, ["arm64"]),
        ("riscv64", True, ["arm64", "riscv64"]),
    ],
)
def test_native_and_emulated_architectures_can_run(
    machine: str, is_mounted: bool, expected: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "qemu-aarch64").write_text(QEMU.format(state="enabled", flags="POCF"))
    (tmp_path / "register").mkdir()  # unreadable, like the kernel's file
    monkeypatch.setattr(platform, "machine", lambda: machine)
    monkeypatch.setattr(binfmt, "_REGISTERED", tmp_path if is_mounted else tmp_path / "missing")
    monkeypatch.setattr(binfmt, "syscall", Mock(side_effect=OSError(errno.EINVAL, "the CPU has no 32-bit mode")))
    assert binfmt.architectures() == expected


def test_arm64_runs_32_bit_programs_if_the_cpu_can(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    previous = 0x40000
    syscall = Mock(return_value=previous)
    monkeypatch.setattr(binfmt, "syscall", syscall)
    monkeypatch.setattr(platform, "machine", lambda: "aarch64")
    monkeypatch.setattr(binfmt, "_REGISTERED", tmp_path)
    assert binfmt.architectures() == ["arm64", "arm"]
    assert [call.args for call in syscall.call_args_list] == [("personality", 8), ("personality", previous)]
