"""The patches that ``apply``, ``edit`` and ``label`` send."""

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api import errors
from knarr.ctl.kubectl.modify.edit import merge_patch, save_on_failure
from knarr.ctl.kubectl.modify.label import check_overwrites, outcome, split_changes
from knarr.ctl.kubectl.workloads.run import apply_patch
from knarr.ctl.lib.errors import CtlError


def test_edit_sends_only_what_the_user_changed() -> None:
    before = {"metadata": {"labels": {"a": "1", "b": "2"}}, "spec": {"replicas": 1, "list": [1]}}
    after = {"metadata": {"labels": {"a": "9"}}, "spec": {"replicas": 1, "list": [1, 2]}}
    assert merge_patch(before, after) == {"metadata": {"labels": {"a": "9", "b": None}}, "spec": {"list": [1, 2]}}


def test_an_edited_file_is_kept_when_the_server_refuses_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with save_on_failure("fine"):
        pass
    with pytest.raises(errors.Conflict), save_on_failure("an hour's work"):
        raise errors.Conflict("the object has been modified")
    [file] = tmp_path.iterdir()
    assert file.read_text() == "an hour's work"
    assert f'A copy of your changes has been stored to "{file}"' in capsys.readouterr().err


@pytest.mark.parametrize(
    ("patch_type", "patch", "image"),
    [
        ("merge", '{"spec": {"nodeName": "a", "containers": [{"name": "kubia", "tty": true}]}}', ""),
        ("strategic", '{"spec": {"nodeName": "a", "containers": [{"name": "kubia", "tty": true}]}}', "kubia"),
        ("json", '[{"op": "add", "path": "/spec/nodeName", "value": "a"}]', "kubia"),
    ],
)
def test_the_object_that_run_creates_can_be_patched(
    make_pod: Callable[..., Any], patch_type: str, patch: str, image: str
) -> None:
    result = apply_patch(make_pod(), patch, patch_type)
    assert (result.spec.nodeName, result.spec.containers[0].image) == ("a", image)


def test_an_invalid_override_is_reported(make_pod: Callable[..., Any]) -> None:
    with pytest.raises(CtlError, match=r"cannot apply the patch: spec\.nodeNam: unknown field"):
        apply_patch(make_pod(), '{"spec": {"nodeNam": "a"}}', "merge")


def test_labels_are_distinguished_from_names_by_their_form() -> None:
    assert split_changes(["pods", "x", "y", "a=b", "c-"]) == (["pods", "x", "y"], {"a": "b", "c": None})
    assert split_changes(["a=b"], has_files=True) == ([], {"a": "b"})


def test_label_without_a_change_is_refused() -> None:
    with pytest.raises(CtlError, match="at least one update is required"):
        split_changes(["pods", "x"])


def test_an_existing_label_is_not_overwritten_silently() -> None:
    check_overwrites({"a": "b"}, {"a": "b", "c": "d"})
    with pytest.raises(CtlError, match=r"'a' already has a value \(b\), and --overwrite is false"):
        check_overwrites({"a": "b"}, {"a": "c"})


@pytest.mark.parametrize(
    ("changes", "word"),
    [
        ({"a": "2"}, "labeled"),
        ({"a": "1"}, "not labeled"),
        ({"a": None}, "unlabeled"),
        ({"b": None}, "not labeled"),
        ({"a": None, "b": "2"}, "labeled"),
    ],
)
def test_label_reports_the_outcome(changes: dict[str, str | None], word: str) -> None:
    assert outcome("labels", {"a": "1"}, changes) == word
