"""The shortcut for stat(2) applies only to the root file system, and never returns a record that is out of date."""

import os
import stat
import time

import pytest

from knarr.cri_runtime.id_emulation.peeking import RootRecords
from knarr.linux.owner_records import XATTR

DEVICE = 5


def status(inode=7, changed_s=1000, changed_ns=0, device=DEVICE, mode=stat.S_IFREG, uid=0):
    return device, inode, mode, uid, changed_s, changed_ns


@pytest.fixture
def owner_of(tmp_path):
    """Store an owner in a file, and return the one that is found if the file's status has the given values."""
    (file := tmp_path / "file").touch()
    records = RootRecords(DEVICE)

    def owner_of(stored, first, second=None):
        os.setxattr(file, XATTR, b"%d:0" % stored)
        results = iter((first, second or first))
        record = records.find(bytes(file), 0, lambda *_: next(results))
        return record and record.owner[0]

    return owner_of


def test_a_record_is_read_again_for_another_file_or_change_time(owner_of):
    assert owner_of(1, status()) == 1
    assert owner_of(2, status()) == 1
    assert owner_of(2, status(changed_ns=1)) == 2
    assert owner_of(3, status(inode=8)) == 3


def test_a_file_that_may_change_again_at_the_same_change_time_is_not_remembered(owner_of, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 5000.5)
    for changed_s in (4999, 5000, 6000):
        assert owner_of(1, status(changed_s=changed_s)) == 1
        assert owner_of(2, status(changed_s=changed_s)) == 2


def test_a_file_that_is_replaced_during_the_lookup_has_no_result(owner_of):
    assert owner_of(1, status(), status(inode=8)) is None
    assert owner_of(2, status()) == 2


@pytest.mark.parametrize("other", [status(device=6), status(mode=stat.S_IFLNK), status(uid=65534), None])
def test_other_files_have_no_result(owner_of, other):
    assert owner_of(1, other) is None
