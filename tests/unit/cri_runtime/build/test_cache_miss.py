"""Explanations of cache misses: the rule, and what a build reports."""

from typing import Any

import pytest

from knarr.cri_runtime.build.cache_miss import explain_miss


@pytest.mark.parametrize(
    ("before", "now", "reason"),
    [
        ({}, {"below": "1"}, "no step at this position was built before"),
        ({"instruction": "COPY a b"}, {"instruction": "COPY a c"}, "the instruction was: COPY a b"),
        ({"below": "1"}, {"below": "2"}, "an earlier step or the base image changed"),
        ({"below": "1"}, {"below": "1"}, "its layer is no longer in the store"),
        ({"file /a": "1", "file /b": "1"}, {"file /a": "2", "file /c": "1"}, "/a, /b, /c changed"),
        ({f"file /{n}": "1" for n in range(9)}, {}, "/0, /1, /2 and 6 more changed"),
        ({"variable A": "1", "below": "1"}, {"below": "2"}, "variable A changed, and an earlier step"),
    ],
)
def test_reasons(before: dict[str, str], now: dict[str, str], reason: str) -> None:
    assert explain_miss(before, now).startswith(reason)


@pytest.mark.root(privileged=False)
async def test_a_build_reports_the_reason_for_a_cache_miss(build: Any) -> None:
    text = "FROM scratch\nCOPY a b /\nCOPY c /"
    files = {"a": "1", "b": "1", "c": "1"}

    def reasons(result: Any) -> list[str]:
        return [line for _, status, line in result.steps if status == "missed"]

    assert reasons(await build(text, files)) == ["no step at this position was built before"] * 2
    assert reasons(await build(text, files)) == []
    changed = await build(text, {**files, "b": "2"})
    assert reasons(changed) == ["/b changed", "an earlier step or the base image changed"]
    assert reasons(await build(text, files, use_cache=False)) == ["the cache was disabled"] * 2


@pytest.mark.root(privileged=False)
async def test_a_file_name_need_not_be_utf8(build: Any) -> None:
    text = "FROM scratch\nCOPY . /"
    name = "caf\udce9"
    assert await (await build(text, {name: "1"})).files() == {name: "1"}
    assert ("2/2", "missed", "/caf\\xe9 changed") in (await build(text, {name: "2"})).steps
