"""``make dist``: build the sdist and the wheel of the last commit, check them, and put them in ``dist``.

The packages have the plain version, such as 0.8.0. Nothing is uploaded.
"""

import argparse
import gzip
import io
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from urllib.parse import urljoin

from markdown_it import MarkdownIt

from knarr.ctl.local.host.port_offset import free_offset
from knarr.ctl.local.host.ports import PORT_OFFSETS
from knarr.ctl.local.state.layout import Layout
from knarr.installation.release import VERSION

ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT / "tests"))

from support import stopping  # noqa: E402
from support.manual_pages import BLOCK, Shell, steps  # noqa: E402

SDIST, WHEEL = f"knarr-{VERSION}.tar.gz", f"knarr-{VERSION}-py3-none-any.whl"
ABSOLUTE = r"https?://|mailto:"
CODE_OR_LINK = re.compile(rf"(?ms)^```.*?^```|`[^`]*`|(!?)\[([^][]*)\]\((?!{ABSOLUTE})([^)\s]*)\)")


def run(*command: str | Path, **variables: str) -> str:
    """Return the output of a command. If the command fails, exit with that output."""
    result = subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True)
    if result.returncode:
        sys.exit(f"{result.stdout}{result.stderr}This command failed: {' '.join(map(str, command))}")
    return result.stdout


def description(readme: str, url: str) -> str:
    """Return the README for PyPI. Relative images are dropped, and relative links lead to ``url`` or become text."""

    def replace(match: re.Match[str]) -> str:
        is_image, text, target = match.groups()
        if target is None:  # code stays as it is
            return match[0]
        if is_image:
            return ""
        return f"[{text}]({urljoin(url.rstrip('/') + '/README.md', target)})" if url else text

    result = CODE_OR_LINK.sub(replace, readme)
    if targets := re.findall(rf'<\w[^>]* (?:href|src)="(?!{ABSOLUTE})([^"]*)', MarkdownIt().render(result)):
        sys.exit(f"These links of README.md would break on PyPI: {', '.join(targets)}. Write them as [text](path).")
    return result


def normalize(sdist: Path, seconds: int) -> None:
    """Rewrite an sdist with a fixed order, time and owner, because setuptools takes these from the file system."""
    result = io.BytesIO()
    with tarfile.open(sdist) as old, tarfile.open(fileobj=result, mode="w") as new:
        for member in sorted(old, key=lambda member: member.name):
            member.mtime = seconds
            member.uid = member.gid = 0
            member.uname = member.gname = ""
            member.pax_headers = {}  # they repeat the old time more precisely
            new.addfile(member, old.extractfile(member))
    sdist.write_bytes(gzip.compress(result.getvalue(), mtime=seconds))


def build(directory: Path, url: str) -> dict[str, bytes]:
    """Export the last commit, build its sdist, and build the wheel from that. Return the two files by name."""
    (source := directory / "source").mkdir(parents=True)
    run("git", "-c", "tar.umask=022", "archive", f"--output={directory / 'source.tar'}", "HEAD")
    run("tar", "-xf", directory / "source.tar", "-C", source)
    (source / "README.md").write_text(description((source / "README.md").read_text(), url))
    (source / "PKG-INFO").write_text(f"Version: {VERSION}\n")  # package_version reads this file
    seconds = run("git", "log", "-1", "--no-show-signature", "--format=%ct").strip()
    pins = str(ROOT / "tools/build-constraints.txt")
    command = (sys.executable, "-P", "-m", "build", f"--dependency-constraints-txt={pins}", f"--outdir={directory}")
    run(*command, source, SOURCE_DATE_EPOCH=seconds)
    normalize(directory / SDIST, int(seconds))
    return {name: (directory / name).read_bytes() for name in (SDIST, WHEEL)}


def quick_start(ctl: Path) -> None:
    """Run the README's quick start with its own home, cluster and ports, and then remove them."""
    home = Path(tempfile.mkdtemp(prefix="knarr-", dir="/var/tmp"))
    state_dir = home / "state"
    (home / "bin").mkdir()
    (home / "bin/ctl").symlink_to(ctl)  # as with pipx, the python3 of knarr's environment is not on the PATH
    path = f"{home}/bin:{sys.base_prefix}/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin"
    prefix = ["env", "-i", f"HOME={home}", f"KNARR_STATE_DIR={state_dir}", f"KUBECONFIG={home}/config", f"PATH={path}"]
    try:
        up = f"ctl up --port-offset {free_offset(Layout(state_dir), PORT_OFFSETS)}"
        block = BLOCK.findall((ROOT / "README.md").read_text())[0]
        commands = [up if step.command == "ctl up" else step.command for step in steps(f"```console\n{block}```\n")]
        Shell(home, state_dir, prefix, setup="set -e").run(commands)
        if "You've hit web" not in (output := (home / "output").read_text()):
            sys.exit(re.sub(r"\n<<0>>\n", "", output) + "The quick start has failed with this wheel.")
    finally:
        run(*prefix, ctl, "down", "--purge")  # if this fails, the directory stays, because it may contain mounts
        shutil.rmtree(home)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make dist", description=__doc__)
    parser.add_argument("--url", default="", help="the address at which the repository's files can be read")
    url = parser.parse_args().url
    if url and not url.startswith("https://"):
        sys.exit(f"URL must begin with https://, but it is {url}")
    for old in ROOT.glob("dist/knarr-*"):  # otherwise a failed run would leave files that look ready to upload
        old.unlink()
    if changes := run("git", "status", "--porcelain", "--untracked-files=no"):
        sys.exit(f"{changes}make dist builds the last commit, so commit or undo these changes first.")
    stopping.interrupt_on_signals()
    os.umask(0o022)  # the packages record the permissions of their files
    with tempfile.TemporaryDirectory(prefix="knarr-dist-", dir="/var/tmp") as name:
        first, venv = Path(name, "first"), Path(name, "venv")
        print("Building the packages twice", flush=True)
        files = build(first, url)
        if different := [file for file, data in build(Path(name, "second"), url).items() if data != files[file]]:
            sys.exit(f"The two builds differ in {' and '.join(different)}.")
        print("Checking them with twine", flush=True)
        run(sys.executable, "-P", "-m", "twine", "check", "--strict", first / SDIST, first / WHEEL)
        print("Installing the wheel, and running the quick start", flush=True)
        run(sys.executable, "-m", "venv", "--without-pip", venv)
        run(sys.executable, "-m", "pip", f"--python={venv}", "install", "--constraint=constraints.txt", first / WHEEL)
        quick_start(venv / "bin/ctl")
    (ROOT / "dist").mkdir(exist_ok=True)
    for file, data in files.items():
        (ROOT / "dist" / file).write_bytes(data)
    print(f"dist/{SDIST} and dist/{WHEEL} have passed all checks. Nothing was uploaded.")


if __name__ == "__main__":
    main()
