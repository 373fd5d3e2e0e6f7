"""The division of the tests between the targets, and their order."""

from pathlib import Path, PurePath

import pytest
from support import parts, scheduling

TESTS = Path(__file__).parents[1]


def test_the_order_names_tests_that_exist() -> None:
    places = (*scheduling.LONGEST, *scheduling.ORDER)
    assert [place for place in places if not (TESTS / place).exists()] == []


@pytest.mark.parametrize("marker", ["", "quick", "slow", "needs"])
@pytest.mark.parametrize("directory", ["unit", "e2e"])
def test_the_part_of_a_test_imports_its_file(directory: str, marker: str) -> None:
    path = PurePath(directory, "test_example.py")
    assert parts.may_have(parts.part_of(path, {marker}), path, f"@pytest.mark.{marker}")
