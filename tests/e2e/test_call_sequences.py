"""Generated system calls have the same results with a single ID and with ptrace as with subordinate IDs."""

import os
import re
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


@pytest.mark.parametrize("seed", [*map(case, range(100))])
def test_the_results_are_the_kernels(hosts, seed):
    run = "ctl", "container", "run", "-i", "--rm", "--pull=never", "--network=none", "--volume=/volume"
    program = Path(call_sequences.__file__).read_text()
    command = "box", "python3", "-", str(seed), str(CALLS)
    variants = [*((host,) for host in hosts), (hosts[-1], WITHOUT_NOTIFICATION)]
    outputs = (host.run(*run, *flags, *command, input=program).stdout for host, *flags in variants)
    expected, *others = (output.splitlines() for output in outputs)
    assert len(expected) == CALLS
    for name, actual in zip(("single ID", "ptrace", "ptrace alone"), others, strict=True):
        for number, (right, line) in enumerate(zip(expected, actual, strict=True)):
            assert line == right, f"with {name}, after:\n" + "\n".join(expected[:number])


@pytest.mark.skipif(
    os.uname().machine != "x86_64" or tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (5, 19),
    reason="the tracer uses no notifications on this host",
)
def test_the_two_runs_with_ptrace_use_different_transports(hosts):
    def count_filters(*flags):
        command = "box", "grep", "Seccomp_filters", "/proc/self/status"
        return int(hosts[-1].ctl("container", "run", "--rm", "--pull=never", *flags, *command).split()[1])

    assert count_filters() == count_filters(WITHOUT_NOTIFICATION) + 1
