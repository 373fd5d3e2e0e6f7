"""Containers get the process attributes of a service, whatever those of the user's shell are."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import os, signal, sys
from resource import *
from knarr.cri_runtime.linux.process import write
from knarr.cri_runtime.shim import inheritance
from knarr.linux.libc import syscall
exec(sys.argv[1])
print(eval(sys.argv[2]))
inheritance.reset()
print(eval(sys.argv[2]))
"""
AUDITED = pytest.mark.skipif(not Path("/proc/self/loginuid").exists(), reason="does not apply: no login UIDs")


@pytest.mark.parametrize(
    ("change", "query", "expected"),
    [
        pytest.param(
            "write('/proc/self/loginuid', '1000')",
            "open('/proc/self/loginuid').read()",
            "4294967295",
            marks=[pytest.mark.root, AUDITED],
        ),
        pytest.param("os.nice(1)", "os.nice(0)", "0", marks=pytest.mark.root),
        pytest.param(
            "syscall('personality', 0x40000)", "syscall('personality', 2**32 - 1)", "0", marks=pytest.mark.root
        ),
        ("os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))", "os.sched_getscheduler(0)", "0"),
        ("syscall('ioprio_set', 1, 0, 3 << 13)", "syscall('ioprio_get', 1, 0) == 3 << 13", "False"),
        ("signal.pthread_sigmask(signal.SIG_BLOCK, [15])", "signal.pthread_sigmask(signal.SIG_BLOCK, [])", "set()"),
        ("signal.signal(3, signal.SIG_IGN)", "signal.getsignal(3).name", "SIG_DFL"),
        ("setrlimit(RLIMIT_STACK, (4 << 20, getrlimit(RLIMIT_STACK)[1]))", "getrlimit(RLIMIT_STACK)[0] >> 20", "8"),
        ("setrlimit(RLIMIT_CPU, (100, 200))", "getrlimit(RLIMIT_CPU)", "(200, 200)"),
    ],
)
def test_an_inherited_attribute_is_reset(change: str, query: str, expected: str) -> None:
    before, after = subprocess.check_output([sys.executable, "-c", PROGRAM, change, query], text=True).splitlines()
    assert before != after == expected
