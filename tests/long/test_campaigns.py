"""Long runs of the simulator, the fault injectors and the randomized tests, and the tests that need another system.

Each case is a command that can also be run by hand, with other sizes and seeds.
"""

import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

import pytest
from run import Results
from support import isolation, seeds, skips, stopping

PROJECT = Path(__file__).parents[2]
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
PYTEST = "python -m pytest --timeout 7200"
KERNEL_TESTS = """
    tests/unit/cri_runtime/cgroups tests/unit/cri_runtime/linux tests/unit/cri_runtime/pod tests/unit/cri_runtime/shim
    tests/unit/cri_runtime/network tests/unit/knarr/test_mount.py tests/unit/knarr/test_paths.py
    tests/unit/knarr/test_linux_directories.py tests/contract/cri tests/contract/engine/test_cgroups.py
    tests/contract/engine/test_isolation.py
"""
CGROUP_TESTS = "tests/unit/cri_runtime/cgroups tests/contract/engine/test_cgroups.py"
SEED = seeds.chosen_seed(int(time.time()))


def size[Size](full: Size, short: Size) -> Size:
    """``make release-check`` sets the variable that selects the short runs."""
    return short if os.environ.get("KNARR_TEST_SHORT") else full


def seed_range(count: int) -> str:
    """The first and the last of ``count`` seeds that no other value of ``SEED`` selects."""
    return f"{SEED * count}-{(SEED + 1) * count - 1}"


CAMPAIGNS = {
    "sim": f"python -m tests.sim --from {SEED} --seeds {size(1000, 100)}",
    "sim-engine": f"python -m tests.sim engine --from {SEED} --seeds {size(20000, 1000)}",
    "sim-control": f"python -m tests.sim control --from {SEED} --seeds {size(2500, 200)}",
    "sim-cluster": f"python -m tests.sim cluster --from {SEED} --seeds {size(2500, 200)}",
    "hypothesis": f"{PYTEST} -m hypothesis --hypothesis-seed={SEED} tests/unit",
    "bad-input": f"KNARR_TEST_BAD_INPUT={SEED}:{size(30, 3)} {PYTEST} -n 2 tests/unit/test_bad_input.py",
    "differential-store": f"KNARR_TEST_SEED={SEED} KNARR_ETCD_SEEDS={size(1000, 20)} {PYTEST} -n 2 "
    "tests/contract/etcd/test_differential.py",
    "differential-runtime": f"KNARR_TEST_SEED={SEED} KNARR_CRI_SEEDS={size(1000, 10)} {PYTEST} "
    "tests/contract/cri/test_differential.py",
    "differential-compose": f"KNARR_TEST_SEQUENCES={seed_range(size(500, 10))} {PYTEST} "
    "tests/contract/engine/test_compose_sequences.py",
    "differential-config": f"KNARR_TEST_COMPOSE_SEEDS={seed_range(size(3000, 1000))} {PYTEST} -rP "
    "tests/contract/ctl/test_compose_files.py",
    "carried-trees": f"KNARR_TEST_SEEDS={SEED}:{SEED + size(60, 6)} {PYTEST} tests/e2e/test_carried_trees.py",
    "chaos-store": f"python -m tests.chaos --seed {SEED} --seconds {size(300, 60)}",
    "chaos-runtime": f"KNARR_CHAOS_KILLS={size(1000, 50)} {PYTEST} tests/contract/cri/test_chaos.py",
    "chaos-engine": f"KNARR_CHAOS_CUTS={size(20, 3)} KNARR_CHAOS_KILLS={size(40, 10)} {PYTEST} "
    "tests/contract/engine/test_crashes.py",
    "soak-runtime": f"KNARR_SOAK_CYCLES={size(10000, 500)} KNARR_SOAK_EXECS={size(100000, 5000)} {PYTEST} "
    "tests/contract/cri/test_soak.py",
    "soak-pods": f"python -m tests.soak.pods {size(10000, 5000)}",
    "soak-machines": f"python -m tests.soak --seed {SEED} --seconds {size(3600, 180)}",
    "versions": f"KNARR_TEST_STRICT={size(0, 1)} python -m tests.versions {size('', '3.15 conda-3.15')}",
    "host-container": f"python -m tests.fresh container {size('', '--sample')}",
    "host-runner": f"python -m tests.fresh runner {size('', '--sample')}",
    "host-no-userns": f"python -m tests.fresh no-userns {size('', '--sample')}",
    "guest-cgroup2": f"python -m tests.guest -- {PYTEST} {size(KERNEL_TESTS, CGROUP_TESTS)}",
    "guest-limits": f"python -m tests.guest -- {PYTEST} tests/contract/engine/test_emulated_limits.py -m long -k pods",
    "guest-systemd": f"python -m tests.guest --systemd -- {PYTEST} tests/contract/engine/test_cgroups.py",
    "guest-wireguard": f"python -m tests.guest --seconds 7200 -- {PYTEST} tests/e2e/cluster/test_encryption.py "
    "tests/unit/proxy/test_pod_routes.py",
}

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(4 * 3600),
]


@pytest.mark.parametrize("name", CAMPAIGNS)
def test_campaign(name: str, tmp_path: Path) -> None:
    if name.startswith("guest"):  # an emulated CPU would compile the modules for minutes
        subprocess.run([sys.executable, "-m", "compileall", "-q", *PACKAGES], cwd=PROJECT, check=True)
    words = [sys.executable if word == "python" else word for word in shlex.split(CAMPAIGNS[name])]
    has_report = PYTEST in CAMPAIGNS[name] and not name.startswith("guest")  # a guest cannot write to this host
    if has_report:
        words.append(f"--junitxml={tmp_path / 'report.xml'}")
    command = ["env", f"--unset={seeds.VARIABLE}", *words]  # a campaign that needs the seed has it in its command
    assert stopping.call(command, cwd=PROJECT, env=isolation.with_proxies()) == 0, CAMPAIGNS[name]

    # Otherwise, a campaign would pass although it has skipped its tests for lack of a program.
    results = Results()
    if has_report:
        results.add(tmp_path / "report.xml")
    for reason in results.skipped:
        if not skips.is_declared(reason):
            pytest.skip(reason)
