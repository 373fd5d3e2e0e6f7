"""Loading the table that describes the JSON form of each field."""

from pathlib import Path

import pytest

from knarr.control.api.serialization import fields


def test_a_missing_table_suggests_make_protos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fields._blocks.cache_clear()
    monkeypatch.setattr(fields, "TABLE", tmp_path / "fields.tsv")
    with pytest.raises(RuntimeError, match=r"fields\.tsv is missing: run `make protos`"):
        fields._blocks()
