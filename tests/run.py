"""``python -m tests.run quick|rest``: run a part of the tests, and report what was skipped and how to run it.

With ``KNARR_TEST_STRICT=1``, a skip that ``support/skips.py`` does not declare fails the run.
"""

import subprocess
import sys
import tempfile
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package

from support import skips, stopping

from knarr.installation.packages import PACKAGES

PROJECT = Path(__file__).parents[1]

# Four workers on two CPUs, since the tests often wait. Tests with the marker "serial" run apart, one file per worker.
PHASES = {
    "quick": [("--dist=loadgroup", "-m", "not long", "tests")],
    "rest": [
        ("--dist=loadgroup", "-m", "not serial and not long", "tests"),
        ("--dist=loadfile", "-m", "serial and not long", "tests/e2e"),
    ],
}
INTERRUPTED = 2
"""pytest's exit status after Ctrl-C."""
OTHERS = {"quick": "make test-rest and make test-long", "rest": "make test and make test-long"}


@dataclass
class Results:
    """The outcomes of the tests in all phases."""

    passed: int = 0
    failed: int = 0
    skipped: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    """The names of the skipped tests, by reason."""

    def add(self, report: Path) -> None:
        """Count the results in a JUnit file."""
        for case in ElementTree.parse(report).iter("testcase"):
            if case.find("failure") is not None or case.find("error") is not None:
                self.failed += 1
            # JUnit lists an expected failure as a skip, although the test has run.
            elif (skip := case.find("skipped")) is not None and skip.get("type") != "pytest.xfail":
                self.skipped[skip.get("message", "")].append(f"{case.get('classname')}.{case.get('name')}".lstrip("."))
            else:
                self.passed += 1


def main(part: str, *flags: str) -> int:
    """Run the phases of a part, until one is interrupted. ``flags`` are for pytest."""
    compile_packages()
    stopping.interrupt_on_signals()
    results = Results()
    codes = []
    for phase in PHASES[part]:
        with tempfile.TemporaryDirectory() as directory:
            report = Path(directory, "report.xml")
            command = [sys.executable, "-m", "pytest", "-n4", "-rfE", f"--part={part}", f"--junitxml={report}"]
            try:
                codes.append(stopping.call([*command, *flags, *phase]))
            except KeyboardInterrupt:
                return INTERRUPTED
            if codes[-1] == INTERRUPTED:
                return INTERRUPTED
            if report.exists():
                results.add(report)
    print(f"\n{OTHERS[part]} run the other tests.")
    codes.append(summarize(results, is_strict=skips.is_strict()))
    return int(any(codes))


def compile_packages() -> None:
    """Write the bytecode once. Workers would all compile the same modules, and a test's user cannot save the result."""
    directories = [PROJECT / name for name in ("knarr", *PACKAGES)]
    subprocess.run([sys.executable, "-m", "compileall", "-q", "-j0", *directories], check=False)


def summarize(results: Results, is_strict: bool) -> int:
    """Print the reasons for skipping and the totals. Return the number of tests that count as failed."""
    failed = results.failed
    skipped = 0
    for reason, names in sorted(results.skipped.items()):
        if is_strict and not skips.is_declared(reason):
            failed += len(names)
            print(f"FAILED, because tests/support/skips.py does not declare the skip {reason!r}:", *names, sep="\n  ")
        else:
            skipped += len(names)
            print(f"Skipped {len(names)} ({reason}): {skips.remedy(reason)}.")
    print(f"{results.passed} passed, {failed} failed, {skipped} skipped")
    return failed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
