"""The port offset that is suggested when a cluster's ports are in use."""

from itertools import permutations, product

import pytest

from knarr.ctl.lab.cluster import OFFSETS
from knarr.ctl.lib.sudo import as_typed, with_sudo
from knarr.ctl.local.host.clients import api_server_of
from knarr.ctl.local.host.ports import PORT_OFFSETS, free_shift, shift_of, with_port_offset
from knarr.ctl.local.state import resolution
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import avoid_port_collisions
from knarr.ctl.local.state.settings import PORTS, Settings
from knarr.linux.port_holder import Server


def test_ports_of_different_offsets_never_collide() -> None:
    distances = {abs(one - other) for one, other in product(PORTS.values(), repeat=2)} - {0}
    assert 1000 in distances  # the REST port of one, and the apiserver of the next
    assert not distances & {abs(one - other) for one, other in product(PORT_OFFSETS, repeat=2)}
    assert max(PORTS.values()) + PORT_OFFSETS[-1] < 30_000 and min(PORTS.values()) + OFFSETS[0] > max(PORTS.values())


def test_the_first_offset_without_a_collision_is_chosen() -> None:
    assert shift_of(set()) == 0
    assert shift_of({7443}) == 300
    assert shift_of({7443, 10259 + 300, 5600}) == 900
    assert free_shift() in PORT_OFFSETS


@pytest.mark.parametrize(
    ("typed", "advised"),
    [
        ("up", "up --port-offset 300"),
        ("--state-dir /a up --nodes 2", "--state-dir /a up --nodes 2 --port-offset 300"),
        ("up --port-offset 1000 --rest", "up --rest --port-offset 300"),
        ("up --port-offset=1000", "up --port-offset 300"),
        ("demo", "demo --port-offset 300"),
        ("tests -q", "up --port-offset 300"),
    ],
)
def test_the_suggested_command_keeps_the_original_arguments(typed: str, advised: str) -> None:
    assert with_port_offset(typed.split(), 300) == advised.split()


def test_the_suggested_command_uses_sudo_if_the_original_did(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SUDO_UID", raising=False)
    assert as_typed(["up"]) == "ctl up"
    monkeypatch.setenv("SUDO_UID", "1000")
    monkeypatch.setenv("SUDO_COMMAND", "/v/bin/ctl up")
    assert as_typed(["up"]) == with_sudo(["up"]) and with_sudo(["up"]).startswith("sudo ")


@pytest.mark.parametrize("order", [*permutations((0, 1000, 2000, 3000))])
def test_clusters_whose_offsets_differ_by_a_thousand_share_no_port(order: tuple[int, ...]) -> None:
    clusters = [
        avoid_port_collisions(Settings("n", "192.0.2.1", offset), order[:index]) for index, offset in enumerate(order)
    ]
    ports = [settings.port(listener) for settings in clusters for listener in PORTS]
    assert len({*ports}) == len(ports)
    assert clusters[0] == Settings("n", "192.0.2.1", order[0]), "a cluster without such a neighbor has the usual ones"
    assert all(api_server_of(settings.store_peer) == settings.address("apiserver") for settings in clusters)


@pytest.mark.parametrize(("first", "second"), [(0, 1000), (1000, 0), (300, 1300)])
def test_the_ports_of_another_users_cluster_are_avoided(first, second, tmp_path, monkeypatch) -> None:
    taken = {port + first for port in PORTS.values()}
    monkeypatch.setattr(resolution, "offsets", lambda exclude: set())
    monkeypatch.setattr(resolution, "servers", lambda _: [Server("127.0.0.1", port, 1, 0) for port in taken])
    settings = resolution.resolve_settings(Layout(tmp_path), port_offset=second)
    assert taken.isdisjoint(map(settings.port, PORTS))
