"""What ``make release-check`` samples, reports and repeats."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import release
from long import test_campaigns
from support import retries, seeds
from support.release_sample import sample


def test_the_seed_chooses_one_whole_group_and_keeps_the_other_tests():
    tests = [f"tests/e2e/test_upstream.py::test_{name}[{cluster}]" for cluster in ("oldest", "root") for name in "xy"]
    always = ["tests/guest/test_aarch64.py::test_x", "tests/e2e/test_other.py::test_x"]
    samples = [tuple(sample(tests + always, seed)) for seed in range(20)]
    assert set(samples) == {(*tests[start : start + 2], *always) for start in (0, 2)}
    assert samples == [tuple(sample(tests + always, seed)) for seed in range(20)]


def test_each_test_of_ctl_dev_runs_in_one_variant_and_each_variant_can_be_chosen():
    variants = [f"tests/e2e/test_dev.py::test_{name}[{user}]" for name in ("a", "ab") for user in ("root", "rootless")]
    plain = "tests/e2e/test_dev.py::test_c"
    samples = {tuple(sample([*variants, plain], seed)) for seed in range(40)}
    assert samples == {(first, second, plain) for first in variants[:2] for second in variants[2:]}


def test_a_new_test_displaces_at_most_one_other():
    tests = [f"tests/e2e/test_dev.py::test_{number}" for number in range(100)]
    for seed in range(20):
        before = set(sample(tests, seed))
        after = set(sample([*tests, "tests/e2e/test_dev.py::test_a_fix"], seed))
        assert len(before) == len(after) < len(tests)
        assert after - before <= {"tests/e2e/test_dev.py::test_a_fix"}


def test_the_tests_without_root_always_run_on_the_debian_that_ci_lacks():
    def tests_on(*distributions):
        return [f"tests/e2e/test_rootless.py::test_{name}[{on}]" for on in distributions for name in "xy"]

    assert all(sample(tests_on("bookworm", "trixie"), seed) == tests_on("trixie") for seed in range(20))


@pytest.mark.parametrize("name", ["test_lessons.py::test_a_page[{}]", "test_address_changes.py::test_step_{}"])
def test_tests_that_build_on_each_other_all_run(name):
    steps = [f"tests/e2e/cluster/{name.format(number)}" for number in range(12)]
    assert sample(steps, seed=1) == steps


def test_every_sample_has_the_single_id_all_of_ptrace_and_one_guest_with_systemd():
    always = [f"tests/contract/engine/test_without_namespaces.py::test_x[{number}]" for number in range(20)]
    always += [f"tests/e2e/test_single_id_load.py::test_x[{isolation}]" for isolation in ("namespaces", "ptrace")]
    always += ["tests/guest/test_desktop.py::test_login", "tests/guest/test_desktop.py::test_logout"]
    rotating = [f"tests/guest/test_desktop.py::test_container[{user}]" for user in ("root", "ada")]
    never = ["tests/guest/test_lima.py::test_x", "tests/long/test_campaigns.py::test_campaign[guest-systemd]"]
    assert all((release.PROJECT / test.partition("::")[0]).exists() for test in always)
    samples = {tuple(sample([*always, *rotating, *never], seed)) for seed in range(20)}
    assert samples == {(*always, test) for test in rotating}


@pytest.mark.parametrize(
    "tests",
    [
        [f"tests/long/test_campaigns.py::test_campaign[{name}]" for name in test_campaigns.CAMPAIGNS],
        [f"{path.relative_to(release.PROJECT)}::test_x" for path in (release.PROJECT / "tests/e2e").rglob("test_*.py")],
    ],
    ids=["campaigns", "files"],
)
def test_what_one_release_leaves_out_runs_in_another(tests):
    samples = [set(sample(tests, seed)) for seed in range(60)]
    never = set(tests).difference(*samples)
    assert all(re.search(r"\[(guest-|host-container|host-no-userns)", test) for test in never), never


def test_a_release_runs_every_campaign_apart_from_the_guests_and_variants_of_hosts_and_soaks():
    tests = [f"tests/long/test_campaigns.py::test_campaign[{name}]" for name in test_campaigns.CAMPAIGNS]
    always = {test for test in tests if not re.search(r"\[(guest-|host-container|host-no-userns|soak-)", test)}
    assert len(always) >= 16 and all(always <= set(sample(tests, seed)) for seed in range(20))


def test_two_releases_share_no_seed_of_a_generated_case(monkeypatch):
    monkeypatch.delenv("KNARR_TEST_SEEDS", raising=False)
    monkeypatch.delenv(seeds.VARIABLE, raising=False)
    drawn = [*seeds.chosen_seeds(range(2, 8))]
    assert drawn == [*range(2, 8)] and seeds.chosen_seed(2) == 2
    for seed in (7, 8):
        monkeypatch.setenv(seeds.VARIABLE, release.environment_for(seed)[seeds.VARIABLE])
        assert seeds.chosen_seed(2) == seed
        drawn += seeds.chosen_seeds(range(2, 8))
    assert len(drawn) == len(set(drawn)) == 18


def test_a_job_that_needs_a_quiet_host_runs_first_beside_only_one_guest(tmp_path):
    files = {"tests/e2e/test_guides.py": "long and serial", "tests/e2e/test_dev.py": "long and not serial"}
    files |= dict.fromkeys(("tests/guest/test_desktop.py", *release.FIRST), "long and not serial")
    tests = {f"{file}::test": markers for file, markers in files.items()}
    guest, quiet, desktop, serial, other = release.plan_jobs(tests, tmp_path)
    assert desktop.name == "tests/guest/test_desktop.py" and not release.may_start(desktop, [guest, quiet])
    assert quiet.name == release.NEEDS_QUIET and all((release.PROJECT / name).exists() for name in release.FIRST)
    assert release.may_start(quiet, [guest]) and release.may_start(serial, [guest])
    assert not release.may_start(serial, [quiet])
    assert not release.may_start(serial, [serial] * 3)
    assert release.may_start(other, [serial] * 3)


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Commit a project whose long tests have the given statements, and run the release check in it."""

    def run(*flags, **statements):
        for name, statement in statements.items():
            text = f"import os, pathlib, pytest\n@pytest.mark.long\ndef test(): {statement}"
            Path(f"tests/test_{name}.py").write_text(text)
            for words in ("add .", "-c user.name=test -c user.email=test@example.test commit -qm change"):
                subprocess.run(["git", *words.split()], check=True)
        monkeypatch.setattr(sys, "argv", ["release", *flags])
        return release.main(), capsys.readouterr().out

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_ADDOPTS", "--disable-plugin-autoload")
    monkeypatch.setattr(release.stopping, "interrupt_on_signals", lambda: None)
    Path("tests").mkdir()
    Path("pytest.ini").write_text("[pytest]\nmarkers = long")
    subprocess.run(["git", "init", "-q"], check=True)
    return run


@pytest.mark.slow
def test_a_run_continues_with_the_jobs_that_have_not_passed(check):
    status, output = check("--seed=7", "--minutes=0", once="os.mkdir('ran')", flaky="os.stat('fixed')")
    assert status == 1 and output.count("NOT RUN") == 2
    status, output = check("--seed=7")
    assert status == 1 and "1 passed, 1 failed" in output
    Path("fixed").touch()
    status, output = check("--seed=7")
    assert status == 0 and "The seed 7 chose 2 of 2 long tests.\n2 passed, 0 failed" in output
    assert "1 of 2 jobs had passed in earlier runs" in output
    log = output.partition("FAILED EARLIER: tests/test_flaky.py, see ")[2].partition("\n")[0]
    assert "FileNotFoundError" in Path(log).read_text() and "only by repetition" in output
    Path("pytest.ini").write_text("[pytest]\nmarkers = long: changed")
    status, output = check("--seed=7", "--minutes=0")
    assert status == 1 and output.count("NOT RUN") == 2


@pytest.mark.slow
def test_retries_and_skips_are_counted_and_an_undeclared_skip_fails(check, monkeypatch):
    retry = f"pathlib.Path(os.environ['{retries.VARIABLE}']).write_text('pod a\\npod a\\npod b\\n')"
    status, first = check(declared="pytest.skip('needs IPv6')", retried=retry)
    assert status == 0 and "1 passed, 0 failed, 1 skipped\n3 retries of 2 cases" in first
    status, second = check(undeclared="pytest.skip('needs tilt')")
    assert status == 1 and "does not declare the skip 'needs tilt'" in second

    monkeypatch.setattr(release, "VERSION", "99.0.0")
    _, third = check("--minutes=0")
    seeds = [output.partition(",")[0] for output in (first, second, third)]
    assert seeds[0] == seeds[1] != seeds[2]


@pytest.mark.slow
def test_cases_are_collected_and_run_with_the_same_seed(check):
    seed = f"os.environ['{seeds.VARIABLE}']"
    generated = f"@pytest.mark.long\n@pytest.mark.parametrize('n', [{seed}])\ndef test_case(n): assert n == '7'"
    status, output = check("--seed=7", generated=f"pass\n{generated}")
    assert status == 0 and "2 passed, 0 failed" in output
