"""``python -m tests.bench``: benchmark knarr against its peers on this host. See README.md."""

import argparse
import compileall
import os
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``bench``

from bench import (
    section_controlplane,
    section_ctl,
    section_docker,
    section_failover,
    section_images,
    section_ingress,
    section_join,
    section_machines,
    section_memory,
    section_pods,
    section_proxy,
    section_push,
    section_scale,
    section_store,
)
from bench.report import Section, Skip, machine, markdown, table

SECTIONS = {
    section.NAME: section.run
    for section in (
        section_proxy,
        section_ingress,
        section_store,
        section_failover,
        section_pods,
        section_docker,
        section_scale,
        section_images,
        section_push,
        section_memory,
        section_controlplane,
        section_ctl,
        section_machines,
        section_join,
    )
}
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


def main() -> None:
    """Run the chosen sections and print the table."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"of {', '.join(SECTIONS)} (all)")
    parser.add_argument("--rounds", type=int, default=3, help="times that ours and the peer alternate (%(default)s)")
    parser.add_argument("--seconds", type=float, default=3, help="length of one load (%(default)s)")
    parser.add_argument("--markdown", metavar="FILE", type=Path, help="also write the tables as Markdown")
    options = parser.parse_args()
    if unknown := set(options.sections) - SECTIONS.keys():
        parser.error(f"no section named {', '.join(sorted(unknown))}; there are {', '.join(SECTIONS)}")
    signal.signal(signal.SIGTERM, _unwind)
    facts = machine()
    print(facts)
    compile_sources()
    sections = [measure(name, options.rounds, options.seconds) for name in options.sections or SECTIONS]
    print(table(sections))
    if options.markdown is not None:
        flags = f"--rounds {options.rounds} --seconds {options.seconds:g}"
        options.markdown.write_text(markdown(facts, flags, sections))


def _unwind(number: int, frame: object) -> None:
    """Exit through an exception, so that context managers clean up their processes and directories."""
    sys.exit(128 + number)


def compile_sources() -> None:
    """Write bytecode next to the sources, as an installation does, even if the environment disables that. The goal is
    to measure the program, not its compilation at every start (which also increases memory usage)."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    for package in PACKAGES:
        compileall.compile_dir(package, quiet=2)


def measure(name: str, rounds: int, seconds: float) -> Section:
    """Run one section, or record why it was skipped."""
    print(f"measuring: {name} …", file=sys.stderr, flush=True)
    try:
        return SECTIONS[name](rounds, seconds)
    except Skip as err:
        return Section(name, name.capitalize(), skipped=str(err))


if __name__ == "__main__":
    main()
