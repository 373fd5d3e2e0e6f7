"""The node runtime on pure cgroup v2 and under AppArmor: a few tests in a guest. All of them: ``make test-guest``."""

import os
import sys
from pathlib import Path

import pytest
from guest.machine import Guest
from guest.parts import NoGuest, prepare

ROOT = Path(__file__).parents[2]
SELECTED = (
    "tests/unit/cri_runtime/cgroups/test_v2.py",
    "tests/contract/cri/test_apparmor.py::test_a_profile_of_the_node_is_enforced[knarr-user]",
)
PROGRAMS = "sh sleep cat touch"
"""The programs that containers run there: the guest packs them into an image, and is slow."""


@pytest.mark.root
@pytest.mark.timeout(660)
def test_the_runtime_on_cgroup_v2_under_apparmor() -> None:
    """Emulated, where there is no hardware for it: some two minutes of one processor."""
    if Path("/sys/fs/cgroup/cgroup.subtree_control").exists() and Path("/sys/kernel/security/apparmor").exists():
        pytest.skip("this machine has both: its own tests have run here")
    try:
        parts = prepare()
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    pytest_ = [sys.executable, "-m", "pytest", "-q", "--timeout", "900", "-p", "no:cacheprovider"]
    pytest_ += ["-p", "no:hypothesispytest"]  # it would import Hypothesis for half a minute
    environment = {"KNARR_TEST_PATIENCE": "30", "KNARR_TEST_PROGRAMS": PROGRAMS, "PATH": os.environ["PATH"]}
    shared = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
    output: list[bytes] = []
    with Guest(parts, shared, seconds=600) as guest:
        status = guest.run([*pytest_, *SELECTED], ROOT, environment, output.append)
    text = b"".join(output).decode(errors="replace")
    assert status == 0, text
    assert "skipped" not in text, text
