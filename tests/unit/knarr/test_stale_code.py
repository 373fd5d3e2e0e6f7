"""A checkout whose generated code is out of date is reported."""

import os
from pathlib import Path

from knarr.installation.stale_code import stale_code_error


def test_a_checkout_whose_generated_code_is_older_than_its_source_is_reported(tmp_path: Path) -> None:
    (directory := tmp_path / "protos/etcd").mkdir(parents=True)
    for path in (directory / "kv.proto", tmp_path / "protos/fields.tsv"):
        path.touch()
    os.utime(directory / "kv.proto", (2, 2))
    os.utime(tmp_path / "protos/fields.tsv", (1, 1))
    assert stale_code_error(tmp_path) == ""  # an installed package has the times of its archive
    (tmp_path / "pyproject.toml").touch()
    assert stale_code_error(tmp_path).endswith(f"-m pip install --editable {tmp_path}'")
    os.utime(tmp_path / "protos/fields.tsv", (3, 3))
    assert stale_code_error(tmp_path) == ""
