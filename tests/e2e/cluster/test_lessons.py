"""The commands of ``docs/learn`` work, and print what the lessons show. KNARR_RECORD=1 records their output again."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import gatewayapi
import pytest

from ctl.client.context import KUBECONFIG_VARIABLE
from ctl.local.host.port_offset import free_offset, release_offset
from ctl.local.state.layout import Layout

pytestmark = pytest.mark.timeout(400)
LEARN = Path(__file__).resolve().parents[3] / "docs" / "learn"
LESSONS = sorted(LEARN.glob("[0-9]*.md"))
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
    """Runs a lesson's commands in one bash. ``ctl up`` gets ports that no other cluster has."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.state_dir = directory, directory / "s"
        self.offset = free_offset(Layout(self.state_dir), range(3000, 20000, 100))
        (directory / "examples").symlink_to(LEARN.parents[1] / "examples")  # as in a checkout
        (directory / "standard-install.yaml").write_text("\n".join(map(json.dumps, gatewayapi.crds())))  # a download
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # as after 'activate'
        self._environment = {
            **os.environ,
            "PATH": path,
            "KNARR_STATE_DIR": str(self.state_dir),
            KUBECONFIG_VARIABLE: "no",
        }

    def run(self, commands: list[str]) -> list[tuple[int, str]]:
        """The exit code and output of each command."""
        up = f'ctl() {{ [ "$1" = up ] && set -- "$@" --port-offset {self.offset}; command ctl "$@"; }}\n'
        marked = "".join(f"{command}\necho; echo '<<'$?'>>'\n" for command in commands)
        with (self.directory / "output").open("w+") as output:  # a pipe would stay open in the processes it starts
            bash = subprocess.Popen(
                ["bash", "-c", f"trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT; {up}{marked}"],
                cwd=self.directory,
                env=self._environment,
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


@pytest.fixture(scope="module")
def shell() -> Iterator[Shell]:
    directory = Path(tempfile.mkdtemp(prefix="kl", dir="/tmp"))
    instance = Shell(directory)
    yield instance
    instance.run(["ctl container rm -f hello web", "ctl down --purge", "ctl lab down"])
    release_offset(instance.offset)
    shutil.rmtree(directory)


@pytest.mark.parametrize(
    "lesson",
    [pytest.param(path, marks=pytest.mark.long if path.name.startswith(IN_A_LAB) else ()) for path in LESSONS],
    ids=lambda path: path.stem,
)
def test_a_lesson_does_what_it_shows(shell: Shell, lesson: Path) -> None:
    text = lesson.read_text()
    expected = steps(text)
    results = shell.run([step.command for step in expected])
    assert len(results) == len(expected) > 0, results
    for step, (code, printed) in zip(expected, results, strict=True):
        assert code == 0, (step.command, printed)
        if not os.environ.get("KNARR_RECORD"):
            assert {*WORD.findall(step.shown)} - VARYING <= {*WORD.findall(printed)}, (step.command, printed)
    if os.environ.get("KNARR_RECORD"):
        outputs = iter(results)
        lesson.write_text(BLOCK.sub(lambda block: _render_block(block.group(), outputs), text))


def _render_block(block: str, outputs: Iterator[tuple[int, str]]) -> str:
    return "".join(
        f"$ {step.command}\n" + (f"{printed.rstrip()}\n" if (printed := next(outputs)[1]).strip() else "")
        for step in steps(f"```console\n{block}```\n")
    )
