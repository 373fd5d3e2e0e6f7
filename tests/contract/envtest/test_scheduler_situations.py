"""knarr's scheduler chooses the same nodes, victims and volumes as kube-scheduler, in generated situations.

The programs are those beside the kube-apiserver on PATH. To repeat situations or try others, set
``KNARR_TEST_SITUATIONS`` to seeds such as ``7,100-199``. ``pytest -s`` prints a line for each situation.
"""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support import retries
from support.controller_scenarios.planes import knarr_cluster, kubernetes_cluster
from support.known_differences import unexpected
from support.scheduler_situations import families, volumes
from support.scheduler_situations.situation import Diverged, Situation, Twins, prepare
from support.seeds import chosen_seed

pytestmark = [pytest.mark.needs("kube-apiserver"), pytest.mark.timeout(400)]

FAMILIES = (
    families.resources,
    families.taints_and_node_affinity,
    families.pod_affinity,
    families.hard_spread,
    families.soft_spread,
    families.default_spread,
    families.host_ports,
    families.preferences,
    families.preemption,
    families.preemption,  # twice, because each of its situations schedules only one pod
    families.nomination,
    families.retry_after_node_or_own_change,
    families.retry_after_pod_change,
    volumes.local_volumes,
    volumes.bound_volumes,
    volumes.immediate_claims,
)
DELAYS_S = (0.02, 0.5, 2.0)
"""A scheduler may decide before it has seen the latest changes, so a situation that differs is repeated more slowly."""


def selected_seeds() -> list[int]:
    ranges = (part.split("-") for part in os.environ.get("KNARR_TEST_SITUATIONS", f"0-{len(FAMILIES) - 1}").split(","))
    return [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


@pytest.fixture(scope="module")
def twins(assets: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Twins]:
    programs = Path(shutil.which("kube-apiserver")).resolve().parent
    log = tmp_path_factory.mktemp("scheduler") / "log"
    with kubernetes_cluster(programs, assets / "etcd", score_log=log) as theirs, knarr_cluster(assets) as ours:
        prepare(ours)
        prepare(theirs)
        yield Twins(ours, theirs, log)


def new_differences(seed: int, twins: Twins) -> list[str]:
    family = FAMILIES[seed % len(FAMILIES)]
    for run, delay_s in enumerate(DELAYS_S, 1):
        if run > 1:
            retries.note(f"situation {seed}")
        with closing(Situation(seed, twins, delay_s)) as situation, suppress(Diverged):
            family(situation)
        print(f"situation {seed} ({family.__name__}), run {run}, {situation.compared} outcomes:", situation.differences)
        found = [f"situation {seed}, {line}" for line in situation.differences]
        problems = unexpected("scheduler", found, is_complete=False, version=twins.theirs.version)
        if not problems:
            break
    return problems


@pytest.mark.parametrize("seed", selected_seeds())
def test_a_situation_has_only_known_differences(seed: int, twins: Twins) -> None:
    assert not new_differences(seed, twins)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_many_situations_have_only_known_differences(twins: Twins) -> None:
    """The seeds are new in each run. The release check derives them from its own seed."""
    count = 100 if os.environ.get("KNARR_TEST_SHORT") else 400
    first = count * chosen_seed(int(time.time()))
    assert not [problem for seed in range(first, first + count) for problem in new_differences(seed, twins)]
