"""Which architectures have an emulator, according to binfmt_misc."""

import platform

import pytest

from cri_runtime.linux.binfmt import can_run, has_interpreter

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
    python = "enabled\\ninterpreter /usr/bin/python3\\nflags: \\noffset 0\\nmagic a70d0d0a\\n"
    assert has_interpreter(architecture, [python, QEMU.format(state=state, flags=flags)]) == expected


def test_native_programs_can_run() -> None:
    assert can_run({"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine()))
