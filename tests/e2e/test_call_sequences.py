"""Generated system calls have the same results with a single ID and with ptrace as with subordinate IDs."""

import os
import random
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import call_sequences
from support.rootless_host import Computer

pytestmark = [
    pytest.mark.root,
    pytest.mark.xdist_group("call sequences"),
    pytest.mark.timeout(300),
    pytest.mark.needs("busybox", "newuidmap"),
]
CALLS = 400
ROUNDS = 40
RUN = "ctl", "container", "run", "-i", "--rm", "--pull=never", "--network=none"
PROGRAM = Path(call_sequences.__file__).read_text()
WITHOUT_NOTIFICATION = "--env=KNARR_SECCOMP_NOTIFY=0"
SAMPLE = 0, 1, 3, 22, 29, 51
DIFFERENT = {
    **dict.fromkeys((62, 71, 77), "overlayfs fails with EEXIST to change an open file whose name has been reused"),
    75: "overlayfs still counts a link for an open file of the image that has been removed",
}
"""The seeds whose results differ with ptrace."""


def case(seed):
    marks = [pytest.mark.xfail(reason=DIFFERENT[seed], strict=True)] if seed in DIFFERENT else []
    return pytest.param(seed, marks=marks if seed in SAMPLE else [*marks, pytest.mark.long])


@pytest.fixture(scope="module")
def hosts():
    with ExitStack() as stack:
        hosts = []
        for has_ids, isolation in ((True, "namespaces"), (False, "namespaces"), (False, "ptrace")):
            hosts.append(host := stack.enter_context(Computer(has_ids=has_ids, isolation=isolation)))
            stack.callback(host.ctl, "down", "--purge")
            host.ctl("image", "from-host", "busybox", "python3", "--tag=tools")
            host.run("ctl", "image", "build", "--network=none", "--tag=box", "-", input=call_sequences.IMAGE)
        yield hosts


def compare(hosts, count, run):
    """Check that ``run(host, *flags)`` returns the same ``count`` lines everywhere as with subordinate IDs."""
    expected, *others = *map(run, hosts), run(hosts[-1], WITHOUT_NOTIFICATION)
    assert len(expected) == count
    for name, actual in zip(("single ID", "ptrace", "ptrace alone"), others, strict=True):
        for number, (right, line) in enumerate(zip(expected, actual, strict=True)):
            assert line == right, f"with {name}, after:\n" + "\n".join(expected[:number])


@pytest.mark.parametrize("seed", [*map(case, range(100))])
def test_the_results_are_the_kernels(hosts, seed):
    def run(host, *flags):
        command = "box", "python3", "-", str(seed), str(CALLS)
        return host.run(*RUN, "--volume=/volume", *flags, *command, input=PROGRAM).stdout.splitlines()

    compare(hosts, CALLS, run)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 50))])
@pytest.mark.parametrize("writer", ["host", "container"])
def test_the_changes_of_an_outside_writer_show_at_once(hosts, writer, seed):
    # A bind mount stores no emulated owners, so only a volume has the same owners everywhere.
    calls = [*call_sequences.generate_with_writer(random.Random(seed), ROUNDS, has_owners=writer == "container")]

    def run(host, *flags):
        source = f"shared-{seed}-{len(flags)}"
        if writer == "host":
            host.run("mkdir", "-m", "755", source := f"{host.home}/{source}")
        inside = *RUN, f"--volume={source}:/volume", *flags, "box", "python3", "-c", PROGRAM, "/volume"
        outside = (sys.executable, "-c", PROGRAM, source) if writer == "host" else inside
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        lines = []
        with (
            subprocess.Popen([*host.as_user, *inside], **pipes) as reader,
            subprocess.Popen([*host.as_user, *outside], **pipes) as other,
        ):
            for index, call in calls:
                process = other if index is None else reader
                print((index, call), file=process.stdin, flush=True)
                lines.append(process.stdout.readline().strip())
                assert lines[-1].startswith(f"{index} {call} ")
        return lines

    compare(hosts, len(calls), run)


@pytest.mark.skipif(
    os.uname().machine != "x86_64" or tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (5, 19),
    reason="the tracer uses no notifications on this host",
)
def test_the_two_runs_with_ptrace_use_different_transports(hosts):
    def count_filters(*flags):
        command = "box", "grep", "Seccomp_filters", "/proc/self/status"
        return int(hosts[-1].ctl("container", "run", "--rm", "--pull=never", *flags, *command).split()[1])

    assert count_filters() == count_filters(WITHOUT_NOTIFICATION) + 1
