"""``python -m tests.bench``: benchmark knarr against its peers on this host. See README.md."""

import argparse
import compileall
import importlib
import os
import pickle
import signal
import sys
import time
import traceback
from contextlib import nullcontext
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``bench``

from bench import commits, page
from bench.report import Section, Skip, machine, table
from support.releases import PACKAGES

ROOT = Path(__file__).resolve().parents[2]
FIRST = (
    "kind",
    "startup",
    "envtest",
    "kubernetes",
    "large",
    "memory",
    "upstream",
    "ctl",
    "store",
    "failover",
    "pods",
    "scale",
    "docker",
    "sizes",
    "rebuilds",
    "images",
)
SECTIONS = [*dict.fromkeys((*FIRST, *sorted(path.stem[8:] for path in Path(__file__).parent.glob("section_*.py"))))]
"""Each is a module ``section_NAME`` with a function ``run(rounds, seconds)``."""
ROUND_TIMEOUT_S = 600
"""For the setup, and for each round. It only ends a section that hangs: some rounds do minutes of fixed work."""
LOAD_TIMEOUT_S = 120
"""Added to a round for each second of load, because a round has many loads."""


def main() -> None:
    """Run the chosen sections and print their tables. Exits with 1 if a section could not be measured."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"of {', '.join(SECTIONS)} (all)")
    parser.add_argument("--rounds", type=int, default=5, help="how often knarr and the peer alternate (%(default)s)")
    parser.add_argument("--seconds", type=float, default=2, help="length of one load (%(default)s)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--write", action="store_true", help="update benchmarks.md and the README's figures")
    mode.add_argument("--against", metavar="COMMIT", help="take this commit of knarr as the peer")
    mode.add_argument("--pickle", type=Path, help=argparse.SUPPRESS)  # how a round of --against returns its result
    options = parser.parse_args()
    if unknown := set(options.sections) - set(SECTIONS):
        parser.error(f"no section named {', '.join(sorted(unknown))}; there are {', '.join(SECTIONS)}")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.against and not commits.exists(options.against):
        parser.error(f"{options.against} is not a commit of this clone; 'git fetch --unshallow' gets older ones")
    signal.signal(signal.SIGTERM, _unwind)
    signal.signal(signal.SIGALRM, _time_out)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it, and so would its ctl dev
    print(f"{machine()} The load average is {os.getloadavg()[0]:.1f}.")
    compile_sources()
    missing = []
    with commits.installed(options.against) if options.against else nullcontext() as trees:
        run = partial(commits.compare, trees, options.against) if trees else measure
        for name in options.sections or SECTIONS:
            print(f"\nmeasuring: {name} …", flush=True)
            start = time.monotonic()
            section = run(name, options.rounds, options.seconds)
            print(f"{table(section)}\n  took {time.monotonic() - start:.0f} s", flush=True)
            missing += [name] if section.skipped else []
            if options.write:
                write(section, f"--rounds {options.rounds} --seconds {options.seconds:g}")
            if options.pickle:
                options.pickle.write_bytes(pickle.dumps(section))
    if missing:
        sys.exit(f"not measured: {' '.join(missing)}")


def _unwind(number: int, frame: object) -> None:
    """Exit through an exception, so that context managers clean up their processes and directories."""
    sys.exit(128 + number)


def _time_out(number: int, frame: object) -> None:
    traceback.print_stack()
    raise Skip("the section timed out")


def compile_sources() -> None:
    """Write bytecode next to the sources, as an installation does, even if the environment disables that. The goal is
    to measure the program, not its compilation at every start (which also increases memory usage)."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    for package in PACKAGES:
        compileall.compile_dir(ROOT / package, quiet=2)


def measure(name: str, rounds: int, seconds: float) -> Section:
    """Run one section, or record why it could not be measured."""
    os.sync()  # otherwise this section's syncs would wait for the previous section's files
    round_timeout_s = ROUND_TIMEOUT_S + LOAD_TIMEOUT_S * seconds
    signal.alarm(round(ROUND_TIMEOUT_S + rounds * round_timeout_s))
    try:
        section: Section = importlib.import_module(f"bench.section_{name}").run(rounds, seconds)
        return section
    except Exception as err:
        if not isinstance(err, Skip):
            traceback.print_exc()
        return Section(name, name.capitalize(), skipped=" ".join(str(err).split()) or repr(err))
    finally:
        signal.alarm(0)


def write(section: Section, flags: str) -> None:
    """Put a section into docs/reference/benchmarks.md, and update the README's table from that page."""
    figures = ROOT / "docs/reference/benchmarks.md"
    readme = ROOT / "README.md"
    figures.write_text(page.with_section(figures.read_text(), section, flags, machine(), SECTIONS))
    readme.write_text(page.with_headlines(readme.read_text(), figures.read_text()))


if __name__ == "__main__":
    main()
