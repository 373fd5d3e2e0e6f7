"""The table of JSON forms, as the API reads it."""

from pathlib import Path

import pytest

from control.api.serialization import fields


def test_a_missing_table_names_the_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fields._blocks.cache_clear()
    monkeypatch.setattr(fields, "TABLE", tmp_path / "fields.tsv")
    with pytest.raises(RuntimeError, match=r"fields\.tsv is missing: run `make protos`"):
        fields._blocks()
