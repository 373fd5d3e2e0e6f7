"""``python -m tests.chaos``: one long run on real processes (root). The same seed produces the same schedule."""

import argparse
import asyncio
import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``chaos``

from chaos.cluster import KINDS
from chaos.faults import CHANGES, STATES
from chaos.run import run


def main() -> None:
    """Run and print the report. Exit with status 1 if a guarantee was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument("--store", choices=KINDS, default="knarr", help="what to run as members (%(default)s)")
    parser.add_argument("--members", type=int, default=3, help="how many (%(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="decides the schedule (%(default)s)")
    parser.add_argument("--seconds", type=float, default=60, help="length of the schedule (%(default)s)")
    parser.add_argument("--fault", action="append", choices=[*STATES, *CHANGES], help="only these (all but clock)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up too
    directory = Path(tempfile.mkdtemp(prefix="knarr-chaos-"))
    report = asyncio.run(run(options.store, options.members, options.seed, options.seconds, directory, options.fault))
    print(report)
    if not report.wrong:
        import shutil

        shutil.rmtree(directory)
    sys.exit(bool(report.wrong))


if __name__ == "__main__":
    main()
