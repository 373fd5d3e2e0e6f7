"""In a checkout, Python and the tools around it know each file by the path that git tracks."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.installation.packages import PACKAGES

PROJECT = Path(__file__).resolve().parents[3]
PROGRAM = "from knarr.ctl.lib.errors import fail\nfail('on purpose')\n"
FILE = PROJECT / "ctl/lib/errors.py"
GO_TO_DEFINITION = """
import sys, jedi
clone, program = sys.argv[1:]
project = jedi.Project(clone, sys_path=[clone])
script = jedi.Script(program, project=project, environment=jedi.InterpreterEnvironment())
print(script.goto(line=2, column=0, follow_imports=True)[0].module_path)
"""


def python(*arguments, typed=""):
    return subprocess.run([sys.executable, *arguments], cwd=PROJECT, input=typed, capture_output=True, text=True)


@pytest.fixture
def program(tmp_path):
    path = tmp_path / "program.py"
    path.write_text(PROGRAM)
    return path


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_runs_in_its_own_directory(package):
    result = python("-c", f"import knarr.{package} as package; print(package.__file__, *package.__path__, sep='\\n')")
    assert result.stdout.splitlines() == [f"{PROJECT}/{package}/__init__.py", f"{PROJECT}/{package}"]


@pytest.mark.slow
def test_pytest_gets_the_same_file_if_its_import_hook_comes_after_knarr(tmp_path):
    (tmp_path / "test_it.py").write_text("def test_it():\n    import knarr.ctl\n    print(knarr.ctl.__file__)\n")
    code = "import sys, knarr, pytest; pytest.main(['-s', sys.argv[1]])"
    assert f"{PROJECT}/ctl/__init__.py" in python("-c", code, tmp_path).stdout


def test_a_traceback_has_the_tracked_path(program):
    assert f'File "{FILE}"' in python(program).stderr


def test_pdb_stops_at_a_breakpoint_on_the_tracked_path(program):
    line = FILE.read_text().splitlines().index("    raise CtlError(text)") + 1
    result = python("-m", "pdb", program, typed=f"break {FILE}:{line}\ncontinue\np text.upper()\nquit\n")
    assert "'ON PURPOSE'" in result.stdout


@pytest.mark.slow
def test_coverage_measures_the_tracked_path(program, tmp_path):
    data = f"--data-file={tmp_path / 'data'}"
    python("-m", "coverage", "run", data, "--source=knarr", program)
    report = python("-m", "coverage", "json", data, "--quiet", "--include=*/lib/errors.py", "-o", "-")
    files = json.loads(report.stdout)["files"]
    assert list(files) == ["ctl/lib/errors.py"]
    assert files["ctl/lib/errors.py"]["executed_lines"]


def test_an_editor_finds_a_definition_in_a_fresh_clone(tmp_path):
    archive = subprocess.check_output(["git", "archive", "HEAD", "knarr", "ctl/lib", "ctl/__init__.py"], cwd=PROJECT)
    subprocess.run(["tar", "-xC", tmp_path], input=archive, check=True)
    assert {path.name for path in (tmp_path / "knarr").iterdir() if path.is_symlink()} == set(PACKAGES)
    found = python("-c", GO_TO_DEFINITION, tmp_path, PROGRAM)
    assert Path(found.stdout.strip()).resolve() == tmp_path / "ctl/lib/errors.py", found.stderr
