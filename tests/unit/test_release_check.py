"""What ``make release-check`` samples, reports and repeats."""

import subprocess
import sys
from pathlib import Path

import pytest
import release


def test_the_seed_chooses_one_whole_guest_and_keeps_the_other_tests():
    tests = [f"tests/guest/test_{file}.py::test_{name}" for file in "abc" for name in "xy"]
    tests.append("tests/e2e/test_other.py::test_x")
    samples = [tuple(release.sample(tests, seed)) for seed in range(20)]
    assert set(samples) == {(*tests[start : start + 2], tests[-1]) for start in (0, 2, 4)}
    assert samples == [tuple(release.sample(tests, seed)) for seed in range(20)]


def test_the_lima_and_aarch64_guests_always_run():
    always = [f"tests/guest/test_{file}.py::test_x" for file in ("lima", "aarch64")]
    others = [f"tests/guest/test_{file}.py::test_x" for file in "ab"]
    samples = {tuple(release.sample(always + others, seed)) for seed in range(20)}
    assert samples == {(*always, other) for other in others}


def test_each_test_of_ctl_dev_runs_in_one_variant_and_each_variant_can_be_chosen():
    variants = [f"tests/e2e/test_dev.py::test_{name}[{user}]" for name in ("a", "ab") for user in ("root", "rootless")]
    plain = "tests/e2e/test_dev.py::test_c"
    samples = {tuple(release.sample([*variants, plain], seed)) for seed in range(40)}
    assert samples == {(first, second, plain) for first in variants[:2] for second in variants[2:]}


def test_the_tests_without_root_share_one_distribution():
    def tests_on(*distributions):
        return [f"tests/e2e/test_rootless.py::test_{name}[{on}]" for on in distributions for name in "xy"]

    samples = {tuple(release.sample(tests_on("bookworm", "trixie"), seed)) for seed in range(20)}
    assert samples == {tuple(tests_on("bookworm")), tuple(tests_on("trixie"))}


def test_a_job_that_needs_an_idle_host_runs_first_and_alone(tmp_path):
    files = {"tests/e2e/test_guides.py": "long and serial", "tests/guest/test_lima.py": "long and not serial"}
    files[release.ALONE] = "long and not serial"
    alone, serial, other = release.plan_jobs({f"{file}::test": markers for file, markers in files.items()}, tmp_path)
    assert alone.name == release.ALONE and (release.PROJECT / alone.name).exists()
    assert release.may_start(alone, [])
    assert not release.may_start(serial, [alone])
    assert not release.may_start(serial, [serial] * 3)
    assert release.may_start(other, [serial] * 3)


@pytest.mark.slow
def test_a_run_continues_with_the_jobs_that_have_not_passed(tmp_path, monkeypatch, capsys):
    def check(*flags):
        monkeypatch.setattr(sys, "argv", ["release", "--seed=7", *flags])
        return release.main(), capsys.readouterr().out

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_ADDOPTS", "--disable-plugin-autoload")
    monkeypatch.setattr(release.stopping, "interrupt_on_signals", lambda: None)
    Path("tests").mkdir()
    Path("pytest.ini").write_text("[pytest]\nmarkers = long")
    for name, statement in {"once": "os.mkdir('ran')", "flaky": "os.stat('fixed')"}.items():
        Path(f"tests/test_{name}.py").write_text(f"import os, pytest\n@pytest.mark.long\ndef test(): {statement}")
    for words in ("init -q", "add .", "-c user.name=test -c user.email=test@example.test commit -qm first"):
        subprocess.run(["git", *words.split()], check=True)

    status, output = check("--minutes=0")
    assert status == 1 and output.count("NOT RUN") == 2
    status, output = check()
    assert status == 1 and "1 passed, 1 failed" in output
    Path("fixed").touch()
    status, output = check()
    assert status == 0 and "The seed 7 chose 2 of 2 long tests.\n2 passed, 0 failed" in output
    Path("pytest.ini").write_text("[pytest]\nmarkers = long: changed")
    status, output = check("--minutes=0")
    assert status == 1 and output.count("NOT RUN") == 2
