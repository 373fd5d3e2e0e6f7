"""Which machine may be upgraded now: versions that work together, control planes first, one at a time. Pure."""

import re
from collections.abc import Iterator, Sequence

from control.api.nodes import is_ours, release_of
from ctl.local.machines.overview import Machine

MINORS_APART = 1
"""How many minor versions the machines of a cluster may be apart."""


def obstacles(mine: str, name: str, everyone: Sequence[Machine]) -> Iterator[str]:
    """Why the machine of node ``name`` may not be upgraded to the release ``mine`` now, and what to do."""
    others = [each for each in everyone if each.name != name]
    planes = [each for each in others if each.is_control_plane]
    for each in others:
        if each.node is not None and is_ours(each.node) and not work_together(mine, release_of(each.node)):
            yield (
                f"{each.name} runs knarr {release_of(each.node)}, which does not work with {mine}: upgrade all "
                "machines to the minor versions in between, one after the other"
            )
    is_apart = any(each.member and each.member.is_apart for each in everyone)  # then no plane needs another
    if not is_apart and (silent := [each.name for each in planes if each.member is None]):
        yield f"the cluster needs {' and '.join(silent)} meanwhile, without an answer from there: start what is down"
    if any(each.name == name and each.is_control_plane for each in everyone):
        return
    if behind := [each for each in planes if each.node is not None and release_of(each.node) != mine]:
        names, runs = " and ".join(each.name for each in behind), release_of(behind[0].node) or "an older version"
        yield f"control planes come first: upgrade {names}, which had {runs}, to {mine}"


def work_together(one: str, other: str) -> bool:
    """Whether machines with these releases may be in one cluster. One that tells none is our first, 0.1."""
    (major, minor), (other_major, other_minor) = _numbers(one), _numbers(other)
    return major == other_major and abs(minor - other_minor) <= MINORS_APART


def _numbers(release: str) -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", release)
    return (int(match[1]), int(match[2])) if match else (0, 1)
