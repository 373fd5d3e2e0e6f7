"""An error about a full disk names the right directory and the remedy, and other errors stay as they are."""

import errno
import os

import pytest

from knarr.storage import full_disk
from knarr.storage.files import replacing

NO_SPACE = os.strerror(errno.ENOSPC)


@pytest.fixture(autouse=True)
def state_dir(tmp_path, monkeypatch):
    (tmp_path / "state/cri/images").mkdir(parents=True)
    monkeypatch.setattr(full_disk, "_data_directories", [tmp_path / "state/kubelet"])
    return tmp_path / "state"


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_an_error_without_a_file_names_the_state_directory_once(state_dir, number):
    error = OSError(number, os.strerror(number))
    text = full_disk.explain(error)
    assert text.startswith(os.strerror(number)) and f"'ctl --state-dir {state_dir} image prune -a'" in text
    assert full_disk.explain(error, text) == text


def test_a_file_elsewhere_is_not_blamed_on_the_cluster(tmp_path):
    with pytest.raises(OSError) as raised, replacing(tmp_path / "saved.tar"):
        raise OSError(errno.ENOSPC, NO_SPACE)
    assert full_disk.explain(raised.value).endswith(f"the disk of {tmp_path}, or use a directory on another disk")


@pytest.mark.parametrize("is_full", [True, False])
def test_a_failed_system_call_gets_advice_only_if_the_disk_is_full(monkeypatch, is_full):
    monkeypatch.setattr(full_disk, "_is_full", lambda directory: is_full)
    assert (full_disk.ADVICE in full_disk.explain(OSError(errno.ENOSPC, f"mount: {NO_SPACE}"))) == is_full
    assert full_disk.explain(OSError(errno.EIO, "broken")) == "[Errno 5] broken"
