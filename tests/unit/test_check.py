"""Which tests ``make check`` selects."""

from pathlib import Path

import check
import pytest

QUEUE = "knarr.control.client.workqueue"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (f"import {QUEUE}", True),
        (f"def test():\n    from {QUEUE} import WorkQueue", True),
        ("from knarr.control.client import (\n    errors,\n    workqueue,\n)", True),
        ("from knarr.control.client import WorkQueue", True),
        ("from knarr.control.client import Client, errors", False),
        (f"from {QUEUE}s import WorkQueue", False),
        (f"# from {QUEUE} import WorkQueue", False),
    ],
)
def test_a_test_belongs_to_the_modules_that_it_imports(source, expected):
    assert check.imports(source, QUEUE) is expected


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project in which the test of ``proxy/tested.py`` is in the directory of another package."""
    files = {
        "proxy/__init__.py": '"""Only a docstring."""',
        "proxy/tested.py": "PORT = 80",
        "proxy/untested.py": "PORT = 80",
        "tests/unit/proxy/test_neighbor.py": "",
        "tests/unit/ctl/test_user.py": "import knarr.proxy.tested",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(check, "PROJECT", tmp_path)
    monkeypatch.setattr(check, "UNIT", tmp_path / "tests/unit")
    monkeypatch.setattr(check, "lints", lambda files: [])
    tests_run = []
    monkeypatch.setattr(check.subprocess, "call", lambda command, cwd: tests_run.extend(command[4:]) or 0)
    return tests_run


def test_a_module_that_no_test_imports_fails_the_check_and_selects_no_other_test(project, capsys):
    assert check.check([Path("proxy/untested.py"), Path("proxy/tested.py")]) == 1
    assert project == ["tests/unit/ctl/test_user.py"]
    assert "no unit test imports proxy/untested.py" in capsys.readouterr().out


def test_a_tested_module_and_a_package_without_code_pass(project):
    assert check.check([Path("proxy/tested.py"), Path("proxy/__init__.py")]) == 0
    assert project == ["tests/unit/ctl/test_user.py"]
