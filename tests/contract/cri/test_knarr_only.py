"""Checks that the list of tests skipped on containerd names only existing tests."""

import importlib.util
import re
from pathlib import Path

HERE = Path(__file__).parent


def test_every_name_of_the_table_is_a_test() -> None:
    spec = importlib.util.spec_from_file_location("knarr_only", HERE / "knarr_only.py")
    assert spec is not None and spec.loader is not None
    table = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(table)
    files = list(HERE.glob("test_*.py"))
    known = {name for file in files for name in re.findall(r"^(?:async )?def (test_\w+)", file.read_text(), re.M)}
    named = [name for names in table.KNARR_ONLY.values() for name in names]
    assert sorted(set(named)) == sorted(named)
    assert set(named) <= known | {file.stem for file in files}
