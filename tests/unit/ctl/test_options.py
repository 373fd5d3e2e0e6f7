"""The declaration of a setting determines its flag and where the setting is propagated."""

import json
from dataclasses import asdict, fields

import pytest

from knarr.ctl.admin.up import up
from knarr.ctl.local.membership.cluster_info import read_shared, write_shared
from knarr.ctl.local.state.options import BACKUPS, PLANES
from knarr.ctl.local.state.setting_fields import settings_for
from knarr.ctl.local.state.settings import Settings

HOST = Settings("b", "192.0.2.2")


def test_ctl_up_has_every_declared_flag_once() -> None:
    names = [parameter.name for parameter in up.parameters]
    assert {names.count(field.name) for field in fields(Settings) if field.metadata.get("flag")} == {1}


def test_the_shared_settings_have_the_released_format() -> None:
    first = Settings("a", "192.0.2.1", network=3, lan="192.0.2.16/28", kernel_path=False, nodes=2)
    assert write_shared(first, "192.0.2.1:7443")["settings.json"] == (
        '{"network": 3, "api": "192.0.2.1:7443", "lan": "192.0.2.16/28", "wireguard": false, "kernel_path": false}'
    )


def test_a_node_ignores_settings_that_are_unknown_or_not_meant_for_it() -> None:
    data = {"settings.json": json.dumps({"network": 3, "api": "192.0.2.1:7443", "node_name": "a", "later": 1})}
    assert read_shared(HOST, data) == Settings("b", "192.0.2.2", network=3, joined="192.0.2.1:7443")


@pytest.mark.parametrize(
    ("receiver", "names"),
    [
        (PLANES, "encrypt node_grace_s store store_prefix"),
        (BACKUPS, "node_name network rest tokens encrypt nodes lan wireguard kernel_path mirror node_grace_s"),
    ],
)
def test_control_planes_and_backups_get_the_released_settings(receiver: str, names: str) -> None:
    assert settings_for(receiver, asdict(HOST)).keys() >= set(names.split())
