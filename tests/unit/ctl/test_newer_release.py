"""ctl explains the kinds and fields of the release of Kubernetes that follows knarr's."""

import pytest

from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.groups.newer_release import FIELDS, KINDS, RELEASE
from knarr.control.api.kind import message_class
from knarr.control.apiserver.objects.patching import strict_message
from knarr.ctl.client.objects.manifests import Rendered, read_manifests
from knarr.ctl.client.objects.resources import parse_requests
from knarr.ctl.lib.errors import CtlError

HINT = f"is new in Kubernetes {RELEASE}.*--kubernetes"


def test_every_newer_kind_is_explained_in_a_manifest(monkeypatch):
    monkeypatch.setitem(KINDS, "sea.k8s.io/v1", ("Ferry",))  # the table is empty until the next release is known
    for api_version, kind in [(version, kind) for version in KINDS for kind in KINDS[version]]:
        with pytest.raises(CtlError, match=HINT):
            read_manifests([Rendered("a", f"apiVersion: {api_version}\nkind: {kind}")])


def test_every_newer_field_is_explained(monkeypatch):
    monkeypatch.setitem(FIELDS, "k8s.io.api.core.v1.Sysctl", ("scope",))
    for message, field in [(owner, name) for owner in FIELDS for name in FIELDS[owner]]:
        with pytest.raises(DecodeError, match=HINT) as caught:
            from_json({field: 1}, message_class(message))
        assert "--kubernetes" in strict_message(list(caught.value.errors))  # the server's response to a patch


def test_a_resource_type_is_explained_only_in_its_own_group(monkeypatch):
    monkeypatch.setitem(KINDS, "sea.k8s.io/v1", ("Ferry",))
    for word in ("Ferry", "ferries/a", "ferry.sea.k8s.io", "pods,ferries.v1.sea.k8s.io"):
        with pytest.raises(CtlError, match=f"{HINT} {RELEASE}$"):
            parse_requests([word])
    with pytest.raises(CtlError) as caught:
        parse_requests(["ferries.example.com"])
    assert RELEASE not in str(caught.value)


def test_a_warning_explains_a_field_only_where_it_is_new(monkeypatch, capsys):
    monkeypatch.setitem(FIELDS, "k8s.io.api.core.v1.VolumeSource", ("tape",))  # Volume inlines this message
    text = "apiVersion: v1\nkind: Pod\nspec: {tape: 1, volumes: [{tape: 1}]}"
    read_manifests([Rendered("a", text)], validation="warn")
    misplaced, newer = capsys.readouterr().err.splitlines()
    assert misplaced == 'Warning: unknown field "spec.tape"'
    assert newer.startswith(f'Warning: unknown field "spec.volumes[0].tape": it is new in Kubernetes {RELEASE}')
