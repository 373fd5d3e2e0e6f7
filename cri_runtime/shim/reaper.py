"""The init of a container that requests one (Docker's --init). As process 1 it starts the container's program, forwards
signals to it, reaps orphans, and exits with the program's exit code.

It is machine code without an interpreter, so that a container that inspects process 1 sees nothing of the host.
``reaper.x86_64.S`` explains it.
"""

import errno
import os
import signal

from knarr.cri_runtime.linux import calls
from knarr.cri_runtime.linux.calls import REPORT_FD, Call
from knarr.cri_runtime.linux.elf import sealed_memfd
from knarr.cri_runtime.shim import init, messages
from knarr.cri_runtime.shim.failures import EXEC, Failure
from knarr.linux.constants import F_SETFD, FD_CLOEXEC, PR_SET_PDEATHSIG, SIG_SETMASK

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Process

CODE = {
    "x86_64": bytes.fromhex(
        "bf0f000000488b742408b89d0000000f05b8390000000f0585c00f848b000000787e89c3bf03000000b8030000000f054883ec10"
        "48c7442408ffffffff488d7c240831f631d241ba08000000b8800000000f0583f811741185c07ee189df89c6b83e0000000f05eb"
        "d4bfffffffff488d3424ba010000004531d2b83d0000000f0585c07eb839d875e08b042489c783e77f740881c780000000eb090f"
        "b6fceb0489c7f7dfb8e70000000f0531ff31f6b86d0000000f05b8270000000f055031ffbe105400004889e2b8100000000f05"
    ),
    "aarch64": bytes.fromhex(
        "e00180d2e10740f9e81480d2010000d4200280d2010080d2020080d2030080d2040080d2881b80d2010000d4800500b40005f8b7"
        "f303002a600080d2280780d2010000d4ff4300d100008092e00700f9e0230091010080d2020080d2030180d2281180d2010000d4"
        "1f440071000100541f000071edfeff54e103002ae003132a281080d2010000d4f2ffff1700008092e1030091220080d2030080d2"
        "882080d2010000d41f0000714dfdff541f00136be1feff54e10340b920180072600000540000021104000014203c085302000014"
        "e00300cbc80b80d2010000d4000080d2010080d2481380d2010000d4881580d2010000d4ff4300d1e00300b9000080d201828ad2"
        "e2030091a80380d2010000d4"
    ),
}
"""The machine code assembled from ``reaper.x86_64.S`` and ``reaper.aarch64.S``.

After a change to those files, ``test_code.py`` prints the new bytes.
"""
MACHINES = frozenset(CODE)


def executable(process: Process) -> int:
    """Generate an init executable that starts the given process, and return its file descriptor.

    The executable must be started with all signals blocked. Raises OSError.
    """
    arguments = (*map(os.fsencode, process["args"]), 0)
    variables = (*(os.fsencode(f"{name}={value}") for name, value in init.environment_of(process).items()), 0)

    def execute(path: str, tolerated: int, failure: Failure) -> Call:
        report = messages.encode({"seq": 0, "error": failure.to_dict()})
        return Call("execve", os.fsencode(path), arguments, variables, tolerated=tolerated, report=report)

    child = [
        Call("fcntl", REPORT_FD, F_SETFD, FD_CLOEXEC),
        Call("prctl", PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0),
        Call("rt_sigprocmask", SIG_SETMASK, bytes(8), 0, 8),
    ]
    # The second round finds a cause other than absence, such as a missing permission.
    for tolerated in (calls.ANY, calls.errnos(errno.ENOENT, errno.ENOTDIR)):
        child += [execute(path, tolerated, Failure(EXEC, 0, path, "")) for path in init.candidate_paths(process)]
    child.append(execute("", 0, init.not_found_failure(process["args"][0])))
    machine = os.uname().machine
    return sealed_memfd("init", calls.program(child, machine, CODE[machine]))
