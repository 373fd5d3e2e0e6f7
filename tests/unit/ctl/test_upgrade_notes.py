"""Each upgrade note is printed once, and only where it applies."""

import re
from pathlib import Path

import pytest

from knarr.ctl.local.state import upgrade_notes
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.installation.release import VERSION


def state(path, *files, is_old=True):
    layout = Layout(path)
    write_settings(layout, Settings("node", "127.0.0.1"))
    if is_old:
        layout.upgrade_notes.unlink()
    for name in files:
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).touch()
    return layout


def upgrade_guide():
    return (Path(__file__).parents[3] / "docs/upgrading.md").read_text()


def printed_notes(layout):
    lines = []
    with upgrade_notes.report_after(layout, lines.append):
        (layout.pki / "store.crt").unlink(missing_ok=True)  # as the upgrade does
    return "\n".join(lines)


def test_a_new_state_directory_has_no_notes(tmp_path):
    assert printed_notes(state(tmp_path, "pki/ca.crt", "containers/a/log", is_old=False)) == ""


def test_notes_are_printed_once(tmp_path):
    layout = state(tmp_path, "pki/ca.crt", "pki/store.crt")
    text = printed_notes(layout)
    assert all(word in text for word in ("ctl env", "--registry-pushes", "view, edit and admin", "ReadWriteOncePod"))
    assert printed_notes(layout) == ""


def test_only_the_notes_that_apply_are_printed(tmp_path):
    text = printed_notes(state(tmp_path, "pki/ca.crt"))
    assert "ReadWriteOncePod" in text and "ctl env" not in text and "Docker" not in text
    text = printed_notes(state(tmp_path, "containers/a/log"))
    assert "published ports" in text and "port 5000" not in text
    assert "port 5000" in printed_notes(state(tmp_path, "registry/lock"))
    assert "Without namespaces" not in text
    assert "Without namespaces" in printed_notes(state(tmp_path, ".scratch-ptrace"))


def test_a_host_without_a_cluster_gets_the_notes_about_images(tmp_path):
    text = printed_notes(state(tmp_path, "cri/images/catalog.json"))
    assert "can fail on other engines" in text and "includes build arguments" in text


def test_notes_remain_pending_after_a_failed_upgrade(tmp_path):
    layout = state(tmp_path, "pki/ca.crt")
    with pytest.raises(OSError), upgrade_notes.report_after(layout, pytest.fail):
        raise OSError
    assert "ReadWriteOncePod" in printed_notes(layout)


def test_the_manual_has_a_section_for_each_older_version():
    manual = upgrade_guide()
    minor = int(VERSION.split(".")[1])
    assert f"the manual of knarr 0.{minor}." in manual
    sections = [*(f"0.{older}" for older in range(minor - 1, 5, -1)), "0.5 or earlier"]
    assert re.findall(r"^## From (.*)", manual, re.MULTILINE) == sections


def test_the_manual_has_a_paragraph_for_each_note():
    manual = upgrade_guide()
    assert [note.title for note in upgrade_notes.NOTES if f"**{note.title}.**" not in manual] == []
