"""Decides whether a host may be upgraded now: compatible versions, control planes first, one at a time.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence

from knarr.control.api.cluster.nodes import release_of, runs_knarr_kubelet
from knarr.ctl.local.membership.overview import Machine

MAX_MINOR_SKEW = 1
"""The maximum version skew between the hosts of a cluster, in minor versions."""


def upgrade_blockers(target: str, name: str, hosts: Sequence[Machine]) -> Iterator[str]:
    """Yield each reason why the node ``name`` cannot be upgraded to the release ``target`` yet."""
    others = [host for host in hosts if host.name != name]
    planes = [host for host in others if host.is_control_plane]
    for host in hosts:
        if (
            host.node is not None
            and runs_knarr_kubelet(host.node)
            and not are_compatible(target, release_of(host.node))
        ):
            yield (
                f"{host.name} runs knarr {release_of(host.node) or '0.1'}, which cannot run beside {target}: run "
                "'ctl down' on every host, install the same version on all, and run 'ctl up' on each"
            )
    is_external = any(
        host.member and host.member.has_external_store for host in hosts
    )  # then control planes are independent
    if not is_external and (unreachable := [host.name for host in planes if host.member is None]):
        yield f"the cluster needs {' and '.join(unreachable)} during the upgrade, but got no response: start them"
    if any(host.name == name and host.is_control_plane for host in hosts):
        return
    if behind := [host for host in planes if host.node is not None and release_of(host.node) != target]:
        names = " and ".join(host.name for host in behind)
        runs = release_of(behind[0].node) or "an older version"
        yield f"control planes come first: upgrade {names} from {runs} to {target}"


def are_compatible(one: str, other: str) -> bool:
    """Return whether two knarr releases can run in the same cluster. An empty string means 0.1."""
    (major, minor), (other_major, other_minor) = _parse_release(one), _parse_release(other)
    return major == other_major and abs(minor - other_minor) <= MAX_MINOR_SKEW


def _parse_release(release: str) -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", release)
    return (int(match[1]), int(match[2])) if match else (0, 1)
