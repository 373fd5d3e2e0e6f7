"""The declared reasons for skipping a test. In our CI, a skip for any other reason fails the run.

Declare only what a host cannot change, such as a feature of its kernel. A program belongs in ``tests/judges.sh``.
"""

import os

GUEST = "make test-long K=guest-cgroup2 runs them in a virtual machine"
OTHER_KERNEL = "run them on a kernel that has this feature"

DECLARED = {
    "this host has more than cgroup v2": GUEST,
    "needs cgroup v2 as the only hierarchy": GUEST,
    "this host has no freezer of version 1": "run them on a host with cgroup v1",
    "this host's version 2 has the memory controller": "run them on a host with cgroup v1",
    "this host's version 2 has no huge pages": GUEST,
    "this host has reserved no huge pages": GUEST,
    "this processor has no huge pages of 2 MiB": OTHER_KERNEL,
    "the kernel finds no free memory for huge pages": "run them after a reboot",
    "the kernel has no WireGuard": "make test-long K=guest-wireguard runs them in a virtual machine",
    "this kernel has no AppArmor": OTHER_KERNEL,
    "this kernel does not run 32-bit programs": OTHER_KERNEL,
    "needs IPv6": OTHER_KERNEL,
    "needs x86-64": "run them on such a host",
    "needs ext4 or XFS": "set TMPDIR to a directory on such a file system",
    "needs dockerd": "make test-long K=guest-systemd runs them in a virtual machine",
    "the comparison is for another version of dockerd": "adapt tests/contract/engine/test_run_options.py to it",
    "the templates are those of docker 28": "put that version of docker first on the PATH",
    "OCI_CONFORMANCE does not name a conformance suite": "see tests/contract/images/test_conformance.py",
    "needs a standalone Python": "run 'uv python install' on a host that can reach GitHub, and delete .venv/wheels",
    "does not apply": "the other parameters of these tests cover it",
}
"""How to run the tests, by the start of the reason."""

AVOIDABLE = {
    "needs root outside": "run this command as the host's own root user",
    "needs containers": ".venv/bin/ctl doctor shows the fix; in Docker, use docker run --privileged --init -v /tmp",
    "needs root": "run this command as root",
    "a seccomp filter forbids": "run this command outside of a container",
    "needs the commit": "run them in a clone with the whole history",
}
"""The same for reasons that CI must not have."""


def is_strict() -> bool:
    """Whether undeclared skips are failures. ``CI`` cannot decide this, because every hosted runner sets it."""
    return os.environ.get("KNARR_TEST_STRICT", "") not in ("", "0")


def is_declared(reason: str) -> bool:
    """Whether CI may skip a test for this reason."""
    return reason.startswith(tuple(DECLARED))


def remedy(reason: str) -> str:
    """How to run the tests that were skipped for this reason."""
    remedies = (text for start, text in (DECLARED | AVOIDABLE).items() if reason.startswith(start))
    return next(remedies, "as root, make judges installs the programs that the tests need")
