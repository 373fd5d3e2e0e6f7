"""A replacement for controller-runtime's ``setup-envtest``, with the same arguments, output and exit codes.

It never downloads anything. ``use`` selects knarr, and warns if a different Kubernetes version was requested. Run it as
``python -m knarr.ctl.envtest.setup_envtest DIR ARG...``.
"""

import argparse
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from knarr.ctl.envtest.assets import is_ours
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.parser import BOOLEANS
from knarr.installation.release import KUBERNETES_MINOR, release
from knarr.linux.architecture import architecture

VERSION = f"{KUBERNETES_MINOR}.0"
SELECTOR = re.compile(r"(~|<=?)?(\d+)\.(\d+)(?:\.(?:\d+|x|\*))?!?", re.ASCII)
SWITCHES = ("--use-env", "--installed-only", "-i", "--force", "--verify", "--use-deprecated-gcs")
DOWNLOAD_FLAGS = ("--bin-dir", "--index", "--remote-bucket", "--remote-server", "-v", "--v")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="setup-envtest",
        description=f"Locates knarr's executables for envtest, which serve the API of Kubernetes {KUBERNETES_MINOR}.",
        epilog=f"Nothing is downloaded, so these have no effect: {', '.join((*SWITCHES[1:], *DOWNLOAD_FLAGS))}.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("command", choices=["use", "list", "cleanup", "sideload", "version"])
    add("selector", nargs="?", default="", metavar="VERSION", help="such as 1.37, 1.37.x, ~1.37.0, <1.38 or latest")
    add("-p", "--print", choices=["overview", "path", "env"], default="overview", help="the output of 'use'")
    add("--os", default="*", help="list only this operating system")
    add("--arch", default="*", help="list only this architecture")
    add("--use-env", action=argparse.BooleanOptionalAction, help="prefer $KUBEBUILDER_ASSETS, if it has the programs")
    parser.set_defaults(use_env=bool(os.environ.get("ENVTEST_USE_ENV")))
    add(*SWITCHES[1:], action="store_true", help=argparse.SUPPRESS)
    add(*DOWNLOAD_FLAGS, help=argparse.SUPPRESS)
    return parser


def _normalize_switch(word: str) -> str:
    """Convert a Go-style boolean flag, such as ``--use-env=false``, to the form that argparse expects."""
    name, _, value = word.partition("=")
    if name not in SWITCHES or value not in BOOLEANS:
        return word
    return "--no-use-env" if name == "--use-env" and not BOOLEANS[value] else name


def _matches(selector: str) -> bool:
    """Return whether a version selector matches knarr's Kubernetes minor version. Exits if the selector is invalid."""
    if selector in ("", "latest", "latest-on-disk"):
        return True
    if not (match := SELECTOR.fullmatch(selector)):
        sys.exit(f"error: {selector!r} is not a valid version: write it as {KUBERNETES_MINOR}, {VERSION} or latest")
    own = tuple(map(int, KUBERNETES_MINOR.split(".")))
    requested = (int(match[2]), int(match[3]))
    return {"<": own < requested, "<=": own <= requested}.get(match[1], own == requested)


def _warn(text: str) -> None:
    cli.echo(f"warning: {text}", err=True)


def _use(directory: str, args: argparse.Namespace, platform: str) -> str:
    version = VERSION
    preset = os.environ.get("KUBEBUILDER_ASSETS", "") if args.use_env else ""
    if preset and all(Path(preset, name).exists() for name in ("etcd", "kube-apiserver", "kubectl")):
        directory = preset
    if not is_ours(Path(directory, "kube-apiserver")):
        version = "*"
        platform = "*/*"
        _warn(f"--use-env selects {directory}, which is not knarr: unset KUBEBUILDER_ASSETS to test with knarr")
    elif not _matches(args.selector):
        _warn(f"Kubernetes {args.selector} was requested, but knarr serves the API of {KUBERNETES_MINOR}")
    if args.print == "path":
        return directory
    if args.print == "env":
        escaped = directory.replace("'", "'\"'\"'")
        return f"export KUBEBUILDER_ASSETS='{escaped}'\n"
    return f"Version: {version}\nOS/Arch: {platform}\nPath: {directory}\n"


def main(directory: str, words: Sequence[str]) -> None:
    """Run ``setup-envtest`` with the arguments ``words``. ``directory`` contains knarr's envtest scripts."""
    parser = _parser()
    args = parser.parse_intermixed_args([*map(_normalize_switch, words)])
    platform = f"{sys.platform}/{architecture()}"
    is_selected = _matches(args.selector) and args.os in ("*", sys.platform) and args.arch in ("*", architecture())
    match args.command:
        case "use":
            sys.stdout.buffer.write(os.fsencode(_use(directory, args, platform)))
        case "list" if is_selected:
            print(f"(installed)  v{VERSION}  {platform}")
        case "cleanup" if is_selected:
            _warn(f"nothing was removed: {directory} has no downloads, only scripts that run knarr")
        case "sideload":
            parser.exit(2, "error: knarr's setup-envtest stores no other binaries: use controller-runtime's for that\n")
        case "version":
            print(f"setup-envtest version: v{release()} (knarr)")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
