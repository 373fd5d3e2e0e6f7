"""Regenerate the tables of facts from Kubernetes' sources, and list what knarr lacks or has wrong.

Sources of the release that knarr serves regenerate tests/wire. Sources of a newer release regenerate only the table of
newer kinds and fields. The exit status is 1 if there are findings. See docs/internals/kubernetes-release.md.
"""

import argparse
import re
import sys
from pathlib import Path

from knarr.control.api.groups import newer_release
from knarr.installation.release import KUBERNETES_MINOR
from tools.kubernetes_release import compare, facts, tables
from tools.kubernetes_release.checkout import Checkout
from tools.kubernetes_release.newer import NEWER, format_newer


def main() -> int:
    args = _parse_arguments()
    checkout = Checkout(args.checkout, args.overlay)
    release = args.release or checkout.release
    if _minor(release) < _minor(KUBERNETES_MINOR):
        sys.exit(f"error: the sources are of Kubernetes {release}, but KUBERNETES_MINOR is {KUBERNETES_MINOR}")
    ours = tables.compile_own_protos()
    extracted = facts.extract(checkout, ours)
    api_packages, objects = extracted[facts.OBJECTS]

    if release == KUBERNETES_MINOR:
        # The checkout may be an older release into which newer files were copied. In that case, the label names both
        # releases, as in "1.37 over 1.36", and a test checks that the manual mentions the older one.
        label = release if release == checkout.release else f"{release} over {checkout.release}"
        for name, (packages, rows) in extracted.items():
            _write(tables.TABLES / name, tables.format_table(rows, label, packages))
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


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tools.kubernetes_release", description=__doc__)
    add = parser.add_argument
    add("checkout", type=Path, help="a checkout of kubernetes/kubernetes")
    add("--overlay", type=Path, nargs="+", default=[], metavar="DIR", help="newer modules, such as kubernetes/api")
    add("--release", metavar="1.N", help="the release to which the overlays belong")
    args = parser.parse_args()
    if bool(args.overlay) != bool(args.release):
        parser.error("--overlay and --release must be used together")
    if args.release and not re.fullmatch(r"1\.\d+", args.release):
        parser.error(f"--release must be a minor release, such as {KUBERNETES_MINOR}")
    return args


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
