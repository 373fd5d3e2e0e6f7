"""The formats of layers, and the rule that a program chooses its format and its isolation in ``main``."""

import ast
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.linux import owner_records
from knarr.linux.layer_formats import LayerFormat, PlainFiles, RecordedOwners, is_whiteout
from knarr.linux.privileges import PRIVILEGES

ROOT = Path(__file__).parents[3]


@pytest.fixture
def directory(tmp_path):
    try:
        os.setxattr(tmp_path, "user.supported", b"")
    except OSError:
        pytest.skip("needs ext4 or XFS")
    return tmp_path


def test_plain_files_have_the_marks_that_earlier_releases_stored(directory):
    PlainFiles().make_whiteout(str(directory / "gone"))
    PlainFiles().mark_opaque(str(directory))
    st = (directory / "gone").lstat()
    assert st.st_mode == stat.S_IFREG | stat.S_ISVTX and is_whiteout(st)
    assert os.getxattr(directory, "user.knarr.opaque") == b"y"
    assert PlainFiles().has_opaque_mark(str(directory)) and not LayerFormat().has_opaque_mark(str(directory))


def test_only_the_hosts_root_uses_the_trusted_attributes_of_overlayfs():
    is_host_root = os.geteuid() == 0 and not PRIVILEGES.is_confined
    assert LayerFormat.opaque_xattr == ("trusted.overlay.opaque" if is_host_root else "user.overlay.opaque")


def test_a_plain_file_is_writable_on_disk_and_keeps_its_mode_in_its_record(directory):
    (file := directory / "file").touch(0o440)
    PlainFiles().chown(file, 5, 6)
    assert stat.S_IMODE(file.stat().st_mode) == PlainFiles().mode_on_disk(0o440, False) == 0o600
    assert os.getxattr(file, owner_records.XATTR) == b"5:6:440"
    assert PlainFiles().mode_from_disk(str(file), -1, file.stat()) == stat.S_IFREG | 0o440


@pytest.mark.parametrize(("chosen", "record"), [(LayerFormat, None), (RecordedOwners, (0, 0)), (PlainFiles, (0, 0))])
def test_a_new_file_gets_a_record_only_if_owners_are_emulated(directory, chosen, record):
    chosen().chown(directory)
    assert owner_records.recorded_owner(directory) == record


def run_at_import(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    for child in [node.args] if is_function else ast.iter_child_nodes(node):
        yield from run_at_import(child)


def test_no_module_takes_the_format_or_the_isolation_before_main_has_chosen_it():
    calls = ("layer_format()", "isolation()")
    packages = ("knarr/linux", "knarr/trees", "cri_runtime", "control/kubelet")
    texts = {path: path.read_text() for package in packages for path in (ROOT / package).rglob("*.py")}
    users = {path: text for path, text in texts.items() if any(call in text for call in calls)}
    early = [
        f"{path}:{node.lineno}"
        for path, text in users.items()
        for node in run_at_import(ast.parse(text))
        if isinstance(node, ast.Call) and ast.unparse(node) in calls
    ]
    assert users and not early
