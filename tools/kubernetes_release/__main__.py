"""Regenerate the tables of facts from Kubernetes' sources, and list what knarr lacks or has wrong.

Sources of the release that knarr serves regenerate tests/wire. Sources of a newer release regenerate only the table of
newer kinds and fields. The exit status is 1 if there are findings. See docs/internals/kubernetes-release.md.
"""

import argparse
import sys
from pathlib import Path

from knarr.control.api.groups import newer_release
from knarr.installation.release import KUBERNETES_MINOR
from tools.kubernetes_release import compare, facts, tables
from tools.kubernetes_release.checkout import Checkout
from tools.kubernetes_release.newer import NEWER, format_newer


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.kubernetes_release", description=__doc__)
    parser.add_argument("checkout", type=Path, help="a checkout of kubernetes/kubernetes")
    checkout = Checkout(parser.parse_args().checkout)
    release = checkout.release
    if _minor(release) < _minor(KUBERNETES_MINOR):
        sys.exit(f"error: the sources are of Kubernetes {release}, but KUBERNETES_MINOR is {KUBERNETES_MINOR}")
    ours = tables.compile_own_protos()
    extracted = facts.extract(checkout, ours)
    api_packages, objects = extracted[facts.OBJECTS]

    if release == KUBERNETES_MINOR:
        for name, (packages, rows) in extracted.items():
            _write(tables.TABLES / name, tables.format_table(rows, release, packages))
        if release != newer_release.BASE:
            _write(NEWER, format_newer(release, [], []))
    else:
        declared = tables.index(tables.wire_rows(ours, api_packages), "message")
        current = [row for row in tables.read_table(tables.TABLES / facts.OBJECTS) if row[1] in declared]
        _write(NEWER, format_newer(release, objects, current))

    findings = [finding for packages, rows in extracted.values() for finding in compare.findings(rows, packages, ours)]
    findings = compare.unaccepted(findings)
    for finding in findings:
        print(finding)
    print(f"Findings for Kubernetes {release}: {len(findings)}", file=sys.stderr)
    return 1 if findings else 0


def _minor(release: str) -> int:
    return int(release.removeprefix("1."))


def _write(path: Path, text: str) -> None:
    if not path.exists() or path.read_text() != text:
        path.write_text(text)
        print(f"Wrote {path.relative_to(tables.ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except OSError as err:
        sys.exit(f"error: {err}")
