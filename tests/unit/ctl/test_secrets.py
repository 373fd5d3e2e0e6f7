"""Commands and errors show that secrets exist, never their values."""

import base64
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import DecodeError, from_json, from_yaml_documents
from knarr.ctl.kubectl.access.config import without_secrets
from knarr.ctl.kubectl.manifests.diff import hide_values
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.mirror import write_registries
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.main import run


@pytest.mark.parametrize(
    "content",
    [
        {"data": {"pin": "hunter2!"}},
        {"data": {"pin": 471147}},
        {"stringData": {"pin": 471147}},
        {"stringData": {"pin": ["hunter2!"]}},
        {"stringData": "hunter2!"},
    ],
)
def test_an_error_in_a_secret_does_not_repeat_its_value(content: dict[str, Any]) -> None:
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, **content}
    secret_list = {"apiVersion": "v1", "kind": "SecretList", "items": [secret]}
    for document in (secret, secret_list):
        with pytest.raises(DecodeError) as failure:
            from_json(document)
        text = str(failure.value)
        assert "hunter2" not in text and "471147" not in text and ("expected" in text or "not base64" in text)


def test_errors_in_other_objects_name_the_value() -> None:
    with pytest.raises(DecodeError, match="got the number 5"):
        from_yaml_documents("{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {a: 5}}")


def test_a_diff_marks_changed_values_without_showing_them() -> None:
    encoded = {name: base64.b64encode(name.encode()).decode() for name in ("same", "old", "new")}
    before = {"data": {"a": encoded["same"], "b": encoded["old"], "gone": encoded["old"]}}
    after = {"data": {"a": encoded["same"], "b": encoded["new"], "more": encoded["new"]}}
    hide_values(before, after)
    assert before["data"] == {"a": "***", "b": "*** (before)", "gone": "***"}
    assert after["data"] == {"a": "***", "b": "*** (after)", "more": "***"}


def test_a_displayed_kubeconfig_has_no_credentials() -> None:
    user = {
        "token": "hunter2",
        "client-key-data": "aHVudGVyMg==",
        "client-key": "/a/key",
        "username": "me",
        "password": "",
    }
    redacted = without_secrets({"users": [{"name": "me", "user": user}], "current-context": "c"})
    assert redacted["users"][0]["user"] == {
        "token": "REDACTED",
        "client-key-data": "DATA+OMITTED",
        "client-key": "/a/key",
        "username": "me",
        "password": "",
    }


def test_the_registries_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    write_registries(LocalCluster(Layout(tmp_path), Settings("n1", "10.0.0.1")))
    assert Layout(tmp_path).registries.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(("flags", "token"), [([], "REDACTED"), (["--raw"], "hunter2"), (["--flatten"], "hunter2")])
def test_a_flattened_kubeconfig_is_usable_as_with_kubectl(
    flags: list[str], token: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "config").write_text("users: [{name: me, user: {token: hunter2}}]")
    run([f"--kubeconfig={tmp_path}/config", "config", "view", *flags])
    assert f"token: {token}\n" in capsys.readouterr().out
