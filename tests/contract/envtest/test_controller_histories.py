"""After each step of a generated history, knarr's controllers leave the same objects as kube-controller-manager.

Everything that either side has written must also be readable in each version and encoding that knarr serves.

To select the histories of the long test and see its summary, run:

    KNARR_TEST_SEEDS=500:600 pytest -s -m long -k many_histories tests/contract/envtest
"""

import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest
from support.controller_histories.api import HERD
from support.controller_histories.comparison import Comparison, summarize
from support.controller_histories.families import FAMILIES, family_of
from support.controller_histories.mirror import Mirror
from support.controller_histories.planes import both_planes
from support.readable import check_readable
from support.seeds import chosen_seeds

from knarr.control.api.codec import from_json

pytestmark = pytest.mark.needs("kube-apiserver")

SAMPLE = (5000, 5008, 5014, 5020)
"""These histories wait for none of Kubernetes' long timers."""


def long_seeds() -> range:
    count = 2 * len(FAMILIES) if os.environ.get("KNARR_TEST_SHORT") else 200
    return chosen_seeds(range(1000, 1000 + count))


def check(mirrors: Sequence[Mirror], seeds: Iterable[int]) -> None:
    results = Comparison(*mirrors).run(seeds)
    print(*(attempts[0] for attempts in results if attempts[0].unlisted), summarize(results), sep="\n\n")
    assert not [attempts[-1].seed for attempts in results if attempts[-1].unlisted]
    written = [json.loads(line)["object"] for mirror in mirrors for line in mirror.written]
    for obj in written:
        if obj["kind"] != HERD["kind"]:
            check_readable(from_json(obj))
    print(f"{len(written)} versions of objects were written.")


@pytest.mark.timeout(900)
def test_a_sample_of_histories_has_only_known_differences(assets: Path, tmp_path: Path) -> None:
    with both_planes(assets, tmp_path) as mirrors:
        check(mirrors, SAMPLE)


@pytest.mark.long
@pytest.mark.timeout(7200)
def test_many_histories(assets: Path, tmp_path: Path) -> None:
    with both_planes(assets, tmp_path) as mirrors:
        check(mirrors, long_seeds())


@pytest.mark.long
@pytest.mark.timeout(900)
def test_histories_of_the_account_controller(assets: Path, tmp_path: Path) -> None:
    with both_planes(assets, tmp_path, uses_account_controller=True) as mirrors:
        check(mirrors, [seed for seed in long_seeds() if "AccountController" in family_of(seed).controllers])
