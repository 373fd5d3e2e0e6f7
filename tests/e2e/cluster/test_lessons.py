"""The commands of the lessons and the tour print what their pages show, with and without root.

KNARR_RECORD=1 records their output again.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import gatewayapi
import pytest
from ordinary import Computer

from ctl.client.context import KUBECONFIG_VARIABLE
from ctl.local.host.port_offset import free_offset, release_offset
from ctl.local.state.layout import Layout

pytestmark = pytest.mark.timeout(400)
LEARN = Path(__file__).resolve().parents[3] / "docs" / "learn"
LESSONS = sorted(LEARN.glob("[0-9]*.md"))
TOUR = LEARN.parent / "tutorials" / "tour.md"
CLEANUP = ["ctl down --purge", "ctl lab down"]
IN_A_LAB = ("14", "15")
"""These lessons take minutes, so only ``make test-long`` runs them."""
BLOCK = re.compile(r"(?<=^```console\n).*?(?=^```$)", re.M | re.S)
WORD = re.compile(r"(?<![\w./:-])[A-Za-z]{3,}(?![\w./-])")
"""A word that stands alone: names, numbers, addresses and times differ each time."""
VARYING = {
    *["Less", "than", "About", "second", "seconds", "minute", "ago"],
    *["minutes", "hour", "hours", "days", "weeks", "months", "years"],  # the age of this host's Python
    "ErrImagePull",
    "ImagePullBackOff",
    "ContainerCreating",
}


class Step(NamedTuple):
    """A command, and the lines that the lesson shows below it."""

    command: str
    shown: str


def steps(text: str) -> list[Step]:
    """All commands of a lesson."""
    parsed = []
    for block in BLOCK.findall(text):
        for part in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, _, shown = part.partition("\n")
            parsed.append(Step(command, shown))
    return parsed


class Shell:
    """Runs a page's commands in one bash, started by the command ``prefix``, after the script ``setup``."""

    def __init__(self, directory: Path, state_dir: Path, prefix: Sequence[str], setup: str = "") -> None:
        self.directory, self.state_dir, self._prefix, self._setup = directory, state_dir, prefix, setup
        (directory / "standard-install.yaml").write_text("\n".join(map(json.dumps, gatewayapi.crds())))  # a download

    def run(self, commands: list[str]) -> list[tuple[int, str]]:
        """The exit code and output of each command."""
        start = f"trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT; cd {self.directory}; {self._setup}\n"
        marked = "".join(f"{command}\necho; echo '<<'$?'>>'\n" for command in commands)
        with (self.directory / "output").open("w+") as output:  # a pipe would stay open in the processes it starts
            bash = subprocess.Popen(
                [*self._prefix, "bash", "-c", start + marked],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            try:
                bash.wait(300)
            except subprocess.TimeoutExpired:
                os.killpg(bash.pid, signal.SIGKILL)  # also what the lesson started itself; a cluster has its own group
                bash.wait()
                pytest.fail(f"the commands did not end: {(self.directory / 'output').read_text()}")
            output.seek(0)
            parts = re.split(r"\n<<(\d+)>>\n", output.read())
        job_notice = re.compile(r"^\S+: line \d+: .* Killed .*\n", re.M)  # by bash, of its own children
        texts = [job_notice.sub("", text.replace(str(self.state_dir), "/var/lib/knarr")) for text in parts[::2]]
        return [(int(code), text) for text, code in zip(texts, parts[1::2], strict=False)]


def variables(state_dir: Path) -> list[str]:
    """The command prefix for root's shell, as after 'activate'."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    return ["env", f"PATH={path}", f"KNARR_STATE_DIR={state_dir}", f"{KUBECONFIG_VARIABLE}=no"]


@pytest.fixture(scope="module")
def shell() -> Iterator[Shell]:
    """Root's shell, in which ``ctl up`` gets ports that no other cluster has."""
    directory = Path(tempfile.mkdtemp(prefix="kl", dir="/tmp"))
    state_dir = directory / "s"
    offset = free_offset(Layout(state_dir), range(3000, 20000, 100))
    up = f'ctl() {{ [ "$1" = up ] && set -- "$@" --port-offset {offset}; command ctl "$@"; }}'
    instance = Shell(directory, state_dir, variables(state_dir), up)
    yield instance
    instance.run(CLEANUP)
    release_offset(offset)
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def rootless_shell() -> Iterator[Shell]:
    """The shell of an unprivileged user, with the default state directory and ports."""
    with Computer() as host:
        instance = Shell(host.home, host.home / ".local/share/knarr", host.as_user)
        yield instance
        instance.run(CLEANUP)


@pytest.mark.parametrize(
    "lesson",
    [pytest.param(path, marks=pytest.mark.long if path.name.startswith(IN_A_LAB) else ()) for path in LESSONS],
    ids=lambda path: path.stem,
)
def test_a_lesson_does_what_it_shows(shell: Shell, lesson: Path) -> None:
    check_page(shell, lesson, records=bool(os.environ.get("KNARR_RECORD")))


@pytest.mark.long
@pytest.mark.parametrize("page", [*LESSONS, TOUR], ids=lambda path: path.stem)
def test_a_page_works_without_root(rootless_shell: Shell, page: Path) -> None:
    check_page(rootless_shell, page)


@pytest.mark.long
def test_the_tour_works_as_root(shell: Shell) -> None:
    check_page(shell, TOUR, records=bool(os.environ.get("KNARR_RECORD")))


def check_page(shell: Shell, page: Path, records: bool = False) -> None:
    """Run the commands of a page, and compare their output with the page, or write it there if ``records`` is set."""
    text = page.read_text()
    expected = steps(text)
    results = shell.run([step.command for step in expected])
    assert len(results) == len(expected) > 0, results
    for step, (code, printed) in zip(expected, results, strict=True):
        assert code == 0, (step.command, printed)
        if not records:
            assert {*WORD.findall(step.shown)} - VARYING <= {*WORD.findall(printed)}, (step.command, printed)
    if records:
        outputs = iter(results)
        page.write_text(BLOCK.sub(lambda block: _render_block(block.group(), outputs), text))


def _render_block(block: str, outputs: Iterator[tuple[int, str]]) -> str:
    return "".join(
        f"$ {step.command}\n" + (f"{printed.rstrip()}\n" if (printed := next(outputs)[1]).strip() else "")
        for step in steps(f"```console\n{block}```\n")
    )
