"""The privileges that a process drops before the container's program runs, and the error if it cannot run."""

import errno
import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.linux import bpf
from tests.unit.cri_runtime.shim.specs import specification

pytestmark = [pytest.mark.slow, pytest.mark.root]

CHOWN = 1 << 0
KILL = 1 << 5


SUPERVISOR = """
import json, os, sys
from knarr.cri_runtime.shim import init, reaper
from knarr.linux import compat

spec, is_kept, report, change = json.load(sys.stdin)
exec(change)
null = os.open("/dev/null", os.O_RDWR)
given = init.InitDescriptors((null, os.dup(1), os.dup(1)), os.dup(report))
given.container = compat.pidfd_open(os.getpid())
given.keeper = reaper.executable(spec["process"]) if is_kept else -1
if (pid := os.fork()) == 0:
    init.main(spec, given)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""
"""Forks from a separate interpreter, because pytest has threads and a supervisor has none."""


def run(command: list[str], is_kept: bool = False, change: str = "", **fields: Any) -> tuple[int, str, dict[str, Any]]:
    """The exit code and output of ``command``, and its error. It runs as an exec into its parent's namespaces."""
    spec = specification("/none") | {"oom_score_adj": None}
    spec["process"] |= {"args": command, "env": ["PATH=/nowhere:/usr/bin:/bin"], **fields}
    local, peer = socket.socketpair()
    with local, local.makefile("rb") as reports:
        with peer:
            result = subprocess.run(
                [sys.executable, "-c", SUPERVISOR],
                input=json.dumps([spec, is_kept, peer.fileno(), change]),
                stdout=subprocess.PIPE,
                text=True,
                pass_fds=[peer.fileno()],
                check=False,
            )
        report = reports.read()
    return result.returncode, result.stdout, json.loads(report[4:])["error"] if report else {}


def test_capabilities_are_dropped_and_kept() -> None:
    masks = {"bounding": CHOWN | KILL, "permitted": CHOWN | KILL, "effective": CHOWN, "inheritable": KILL}
    _, status, _ = run(["cat", "/proc/self/status"], uid=1234, ambient=KILL, **masks)
    rows = dict(line.split(":\t") for line in status.splitlines() if ":\t" in line)
    actual = {name: int(rows[name], 16) for name in ("CapBnd", "CapPrm", "CapEff", "CapInh", "CapAmb")}
    # After exec, a non-root user keeps only the ambient capabilities, which become effective.
    assert actual == {"CapBnd": CHOWN | KILL, "CapPrm": KILL, "CapEff": KILL, "CapInh": KILL, "CapAmb": KILL}


@pytest.mark.parametrize("no_new_privs", [False, True])
def test_the_seccomp_program_is_installed(no_new_privs: bool) -> None:
    profile = bpf.Profile(bpf.ALLOW, (bpf.Rule(("mkdir", "mkdirat"), bpf.ERRNO | errno.EXDEV),))
    program = bpf.assemble(profile, os.uname().machine).hex()
    code, text, _ = run(["sh", "-c", "mkdir /tmp/x 2>&1"], seccomp=program, no_new_privs=no_new_privs)
    assert code == 1 and os.strerror(errno.EXDEV) in text


def test_only_the_streams_stay_open() -> None:
    assert run(["ls", "/proc/self/fd"])[1].split() == ["0", "1", "2", "3"]  # 3 is the directory


def test_a_missing_working_directory_is_created(tmp_path: Path) -> None:
    assert run(["pwd"], cwd=f"{tmp_path}/a/b")[1] == f"{tmp_path}/a/b\n"


def test_a_working_directory_behind_a_descriptor_is_refused() -> None:
    code, _, error = run(["pwd"], cwd="/proc/self/cwd")
    assert (code, error["step"], error["path"]) == (errno.ELOOP, "enter the working directory", "/proc/self/cwd")


@pytest.mark.parametrize("is_kept", [False, True])
def test_a_program_that_cannot_run_is_named(tmp_path: Path, is_kept: bool) -> None:
    plain = tmp_path / "plain"
    plain.write_text("text")
    code, _, error = run([str(plain)], is_kept)
    assert (code, error["step"], error["path"]) == (errno.EACCES, "exec", str(plain))
    code, _, error = run(["no-such-thing"], is_kept)
    assert code == errno.ENOENT and error["text"] == "no such program in $PATH"


def test_no_module_can_be_imported_while_entering_the_container() -> None:
    """The module would be loaded from the image."""
    change = "init._enter_directory = lambda path, make: __import__('this')"
    assert "No module named 'this'" in run(["true"], change=change)[2]["text"]


@pytest.mark.parametrize(
    ("script", "code"),
    [
        ("exit 7", 7),
        ("kill -9 $$", 128 + 9),
        ("(sleep 0.01 & exec sleep 0.05 & ) ; exit 3", 3),
        ("trap 'exit 5' TERM; kill -TERM $PPID; while :; do sleep 0.05; done", 5),
    ],
)
def test_init_exits_with_the_exit_code_of_its_program(script: str, code: int) -> None:
    assert run(["sh", "-c", script], is_kept=True)[0] == code
