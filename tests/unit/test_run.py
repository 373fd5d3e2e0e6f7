"""The harness of the tests: which part runs a test, what becomes of a skip, and what an unclosed resource does."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from run import Results, summarize
from support import cpu_report, skips
from support.programs import system_program

TESTS = Path(__file__).parents[1]
OUTCOMES = """
import pytest
def test_passes(): pass
def test_fails(): assert False
def test_errs(unknown_fixture): pass
@pytest.mark.needs("sh", "no-such-program", "/no/such/file")
def test_lacks_programs(): pass
@pytest.mark.parametrize("number", [1, 2])
def test_lacks_a_cpu(number): pytest.skip("needs x86-64")
"""
MARKED = """
import pytest
def test_plain(): pass
@pytest.mark.quick
def test_quick(): pass
@pytest.mark.slow
def test_slow(): pass
@pytest.mark.quick
@pytest.mark.needs("sh")
def test_needs(): pass
"""
DETACHING = """
import subprocess, sys
def test_detaches():
    program = "import time\\nwhile time.process_time() < 0.5: pass"
    subprocess.run(["setsid", "--fork", sys.executable, "-c", program], stdout=subprocess.PIPE)
"""
UNCLOSED = """
import asyncio, socket
from support.waiting import until_async
def test_file(): open("/dev/null")
def test_socket_in_a_cycle():
    cycle = [socket.socket()]
    cycle.append(cycle)
def test_closed(): socket.socket().close()

async def connect(close):
    server = await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1")
    address = server.sockets[0].getsockname()
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *address)
    await until_async(lambda: len(asyncio.get_running_loop()._transports) == 2)
    if close:
        transport.write(bytes(50 << 20))
        transport.close()
        server.close()
def test_connection(monkeypatch):
    monkeypatch.setattr("support.event_loops.GRACE_S", 0)
    asyncio.run(connect(close=False))
def test_connection_that_is_closing(): asyncio.run(connect(close=True))
"""


@pytest.fixture
def run_pytest(tmp_path):
    """Run pytest on the given files, with the project's configuration, and return the lines of its output."""
    tests = tmp_path / "tests"
    for directory in ("unit", "e2e/build"):
        (tests / directory).mkdir(parents=True)
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    shutil.copy(TESTS / "conftest.py", tests)
    (tests / "support").symlink_to(TESTS / "support")

    def run(files, *flags, prefix=()):
        for name, text in files.items():
            (tests / name).write_text(text)
        command = [*prefix, sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-q", *flags, "tests"]
        environment = os.environ | {"PYTEST_ADDOPTS": ""}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True
        ).stdout.splitlines()

    return run


@pytest.mark.slow
def test_markers_put_each_test_in_exactly_one_part(run_pytest):
    def collect(*flags):
        files = {"unit/test_a.py": MARKED, "e2e/test_b.py": MARKED, "e2e/build/test_c.py": "def test_plain(): pass"}
        return {line.rpartition("/")[2] for line in run_pytest(files, "--collect-only", *flags) if "::" in line}

    quick = collect("--part=quick")
    rest = collect("--part=rest")
    assert quick == {"test_a.py::test_plain", "test_a.py::test_quick", "test_b.py::test_quick"}
    assert len(rest) == 6 and not quick & rest


def test_a_skip_is_explained_to_users_and_fails_ci_unless_it_is_declared(run_pytest, tmp_path, capsys):
    run_pytest({"unit/test_a.py": OUTCOMES}, "--junitxml=report.xml")
    results = Results()
    results.add(tmp_path / "report.xml")

    assert summarize(results, is_strict=False) == 2
    cpu, programs, totals = capsys.readouterr().out.splitlines()
    assert cpu == "Skipped 2 (needs x86-64): run them on such a host."
    assert programs.startswith("Skipped 1 (not installed: no-such-program, /no/such/file): as root, make judges")
    assert totals == "1 passed, 2 failed, 3 skipped"

    assert summarize(results, is_strict=True) == 3
    assert capsys.readouterr().out.endswith("test_a.test_lacks_programs\n1 passed, 3 failed, 2 skipped\n")


@pytest.mark.slow
@pytest.mark.root
def test_the_cpu_report_counts_a_process_that_has_detached(run_pytest, tmp_path):
    run_pytest({"unit/test_a.py": DETACHING, "unit/test_b.py": "def test_plain(): pass"}, "--cpu-report=report")
    (costly, seconds), (cheap, few_seconds) = cpu_report.by_file((tmp_path / "report").read_text())
    assert (costly, cheap) == ("tests/unit/test_a.py", "tests/unit/test_b.py")
    assert seconds >= 0.5 > few_seconds


def test_an_expected_failure_is_no_skip(tmp_path):
    case = '<testcase classname="a" name="test_a"><skipped type="pytest.{}" message="the reason"/></testcase>'
    (report := tmp_path / "report.xml").write_text(
        f"<testsuite>{case.format('xfail')}{case.format('skip')}</testsuite>"
    )
    results = Results()
    results.add(report)
    assert (results.passed, results.skipped) == (1, {"the reason": ["a.test_a"]})


def test_only_our_own_variable_makes_skips_fail(monkeypatch):
    monkeypatch.delenv("KNARR_TEST_STRICT", raising=False)
    monkeypatch.setenv("CI", "true")
    assert not skips.is_strict()
    monkeypatch.setenv(*re.search(r"^export (KNARR\w+)=(\w+)", (TESTS.parent / ".ci/run").read_text(), re.M).groups())
    assert skips.is_strict()


@pytest.mark.slow
@pytest.mark.root
def test_root_without_capabilities_skips_the_tests_that_need_them(run_pytest):
    files = {"unit/test_a.py": "import pytest\n@pytest.mark.root\ndef test_mounts(): pass"}
    lenient = ("env", "KNARR_TEST_STRICT=0")
    assert run_pytest(files, prefix=lenient)[-1].startswith("1 passed")
    *_, reason, totals = run_pytest(files, prefix=(*lenient, "setpriv", "--bounding-set=-sys_admin"))
    assert "not permitted to create namespaces" in reason and totals.startswith("1 skipped")


@pytest.mark.slow
def test_an_unclosed_resource_fails_the_test_that_opened_it(run_pytest):
    lines = run_pytest({"unit/test_a.py": UNCLOSED})
    failed = {line.split()[1].partition("::")[2] for line in lines if line.startswith(("FAILED", "ERROR"))}
    assert failed == {"test_file", "test_socket_in_a_cycle", "test_connection"}


def test_a_program_of_the_virtual_environment_does_not_count_as_the_systems(monkeypatch, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/etcd").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert system_program("etcd") == str(tmp_path / "bin/etcd")
    (tmp_path / "pyvenv.cfg").touch()
    assert system_program("etcd") is None
