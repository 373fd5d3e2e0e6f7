"""A remembered owner record is used only as long as the file cannot have changed."""

import time
from types import SimpleNamespace

from knarr.cri_runtime.id_emulation.record_cache import RecordCache
from knarr.linux.owner_records import Record

OLD, NEW = Record((1, 1)), Record((2, 2))


def status(inode: int, changed_ns: int) -> SimpleNamespace:
    return SimpleNamespace(st_ino=inode, st_ctime_ns=changed_ns)


def test_a_record_is_read_again_for_another_file_or_change_time():
    cache = RecordCache()
    assert cache.get(status(7, 1000), lambda: OLD) is OLD
    assert cache.get(status(7, 1000), lambda: NEW) is OLD
    assert cache.get(status(7, 1001), lambda: NEW) is NEW
    assert cache.get(status(8, 1000), lambda: NEW) is NEW


def test_a_file_that_may_change_again_at_the_same_change_time_is_not_remembered(monkeypatch):
    cache, now_ns = RecordCache(), time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: now_ns)
    for changed_ns in (now_ns - 10**9, now_ns, now_ns + 10**12):
        assert cache.get(status(7, changed_ns), lambda: OLD) is OLD
        assert cache.get(status(7, changed_ns), lambda: NEW) is NEW
