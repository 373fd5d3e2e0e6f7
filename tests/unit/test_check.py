"""Which tests ``make check`` selects."""

from pathlib import Path

import check
import pytest
from support.import_graph import ImportGraph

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


@pytest.mark.parametrize(
    "source",
    [
        "from knarr.ctl import (\n    other,\n    why,\n)",
        "def run():\n    import knarr.ctl.why",
        'COMMANDS = ["knarr.ctl.why:explain"]',
        'for name in ["why"]: import_module(f"{__package__}.{name}")',
    ],
)
def test_a_test_reaches_a_module_through_others_and_its_namesake_comes_first(source):
    files = {
        "ctl/why.py": "",
        "ctl/__main__.py": source,
        "tests/e2e/conftest.py": 'run("ctl up")',
        "tests/e2e/test_any.py": "",
        "tests/e2e/test_why.py": "",
        "tests/unit/test_unrelated.py": "",
    }
    graph = ImportGraph({Path(name): text for name, text in files.items()})
    assert [test.stem for test in graph.tests_reaching(Path("ctl/why.py"))] == ["test_why", "test_any"]


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project whose unit test loads two modules through a third, and calls one of them."""
    files = {
        "knarr/__init__.py": '"""Only a docstring."""',
        "knarr/front.py": "from knarr import called, loaded",
        "knarr/called.py": "def port(): return 80",
        "knarr/loaded.py": "class Server:\n    def port(self): return 80",
        "knarr/unused.py": "PORT = 80",
        "tests/unit/test_neighbor.py": "def test(): assert False",
        "tests/unit/test_front.py": "import knarr.front\ndef test(): assert knarr.front.called.port() == 80",
        "tests/e2e/test_server.py": "import knarr.front\ndef test(): assert False",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(check, "PROJECT", tmp_path)
    monkeypatch.setattr(check, "UNIT", tmp_path / "tests/unit")
    monkeypatch.setattr(check, "lints", lambda files: [])
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("PYTEST_ADDOPTS", "--disable-plugin-autoload")
    return tmp_path


def test_a_module_that_no_test_reaches_fails_the_check_unless_it_has_no_code(project, capsys):
    assert check.check([Path("knarr/__init__.py")]) == 0
    assert check.check([Path("knarr/unused.py")]) == 1
    assert "no test reaches knarr/unused.py" in capsys.readouterr().out


@pytest.mark.slow
def test_a_module_that_is_only_loaded_is_reported_with_its_slower_tests(project, capsys):
    assert check.check([Path("knarr/called.py"), Path("knarr/loaded.py")]) == 0
    report, command = capsys.readouterr().out.splitlines()
    assert report.startswith("NOT TESTED: knarr/loaded.py")
    assert command == "  pytest tests/e2e/test_server.py"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["knarr/front.py", "knarr/called.py"])
def test_a_fault_fails_the_check(project, module):
    (project / module).write_text("def port(): return 81")
    assert check.check([Path(module)]) == 1
