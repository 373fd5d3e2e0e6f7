"""The error for a Gateway API kind without its CRD explains how to install the CRD."""

import json
from pathlib import Path

import pytest
from support.gateway_api import VERSION, crds, gateway, route

from knarr.control.api.codec import from_json
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.custom.status import accept_names
from knarr.control.api.defaults import set_defaults
from knarr.control.api.groups.addons import INSTALL_URL
from knarr.control.api.kinds import KNOWN, Kinds, UnknownKind
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.client.objects.resources import parse_requests
from knarr.ctl.lib.errors import CtlError


@pytest.fixture(autouse=True)
def no_custom_kinds(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in vars(Kinds()).items():
        monkeypatch.setattr(KNOWN, name, value)


@pytest.mark.parametrize("word", ["gateways", "HTTPRoute/shop", "pods,gtw", "grpcroutes.gateway.networking.k8s.io"])
def test_a_type_on_the_command_line_gets_the_hint(word: str) -> None:
    with pytest.raises(CtlError) as caught:
        parse_requests([word])
    assert str(caught.value).endswith(f"ctl apply --server-side -f {INSTALL_URL}")


def test_a_file_gets_the_hint_once(tmp_path: Path) -> None:
    (path := tmp_path / "shop.json").write_text("\n".join(map(json.dumps, [gateway(), route("shop")])))
    with pytest.raises(CtlError) as caught:
        read_manifests([str(path)])
    assert str(caught.value).count(INSTALL_URL) == 1 and "HTTPRoute" in str(caught.value)


@pytest.mark.parametrize(
    ("version", "kind"),
    [("networking.istio.io/v1", "Gateway"), (f"{VERSION}alpha9", "Gateway"), (VERSION, "HttpRoute")],
)
def test_other_unknown_kinds_get_no_hint(version: str, kind: str) -> None:
    kinds = Kinds()
    for definition in map(from_json, crds()):
        set_defaults(definition)
        accept_names(definition, ())
        kinds.define(definition.metadata.name, kinds_of(definition))
    with pytest.raises(UnknownKind) as caught:
        kinds.by_kind(version, kind)
    assert INSTALL_URL not in str(caught.value)
