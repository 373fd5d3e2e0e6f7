"""Starts the shim's Python interpreter in such a way that no container can overwrite the interpreter's executable.

A process that is entering a container is a fork of this interpreter. The container could open that process's
``/proc/PID/exe``, or use ``#!/proc/self/exe`` as its program, and later overwrite the executable on the node
(CVE-2019-5736). To prevent that, the kernel executes a sealed in-memory copy of the dynamic linker, which then loads
Python.
"""

import functools
import os
import sys
from pathlib import Path

from knarr.cri_runtime.images.host.elf import read_elf
from knarr.cri_runtime.linux.elf import sealed_memfd
from knarr.cri_runtime.pod.isolation import isolation


@functools.cache
def _sealed_executable() -> tuple[int, list[str]]:
    """Return a sealed in-memory copy of the dynamic linker, and the arguments that make it run Python.

    If Python is statically linked, Python itself is copied.
    """
    python = Path(sys.executable).resolve()  # the linker takes $ORIGIN from this path, and would not follow a link
    with python.open("rb") as file:
        elf = read_elf(file)
    if elf is None or not elf.interpreter:
        return sealed_memfd("shim", python.read_bytes()), [str(python)]
    # The shim has no environment, because its forks enter containers. Its Python may need the variable to start.
    libraries = os.environ.get("LD_LIBRARY_PATH")
    options = ["--library-path", libraries] if libraries else []
    return sealed_memfd("shim", Path(elf.interpreter).read_bytes()), [str(python), *options, str(python)]


def command() -> tuple[str, list[str]]:
    """The executable and the arguments that start the shim. Raises OSError."""
    fd, first = _sealed_executable()
    return f"/proc/{os.getpid()}/fd/{fd}", [*first, "-I", "-S", "-X", "utf8", str(isolation().zygote)]
