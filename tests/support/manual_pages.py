"""Runs the commands that a page of the manual shows in ``console`` blocks, and compares their output with the page."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

FILE = re.compile(r"^```\w+\n(# ([\w.-]+)\n.*?)^```$", re.M | re.S)
"""A code block whose first line is a comment with a file name. The reader is expected to save it."""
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
    """A command, and the lines that the page shows below it."""

    command: str
    shown: str


def steps(text: str) -> list[Step]:
    """All commands of a page."""
    parsed = []
    for block in BLOCK.findall(text):
        for part in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, _, shown = part.partition("\n")
            parsed.append(Step(command, shown))
    return parsed


class Shell:
    """Runs a page's commands in one bash, started by the command ``prefix``, after the script ``setup``."""

    def __init__(self, directory: Path, state_dir: Path, prefix: Sequence[str], setup: str = "") -> None:
        self.directory = directory
        self.state_dir = state_dir
        self.prefix = prefix
        self._setup = setup

    def run(self, commands: list[str]) -> list[tuple[int, str]]:
        """The exit code and output of each command."""
        start = f"trap 'kill $(jobs -p) 2> /dev/null; wait' EXIT; cd {self.directory}; {self._setup}\n"
        marked = "".join(f"{command}\nprintf '\\n<<%d>>\\n' $?\n" for command in commands)
        with (self.directory / "output").open("w+") as output:  # a pipe would stay open in the processes it starts
            bash = subprocess.Popen(
                [*self.prefix, "bash", "-c", start + marked],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            try:
                bash.wait(300)
            except subprocess.TimeoutExpired:
                pytest.fail(f"the commands did not end: {(self.directory / 'output').read_text()}")
            finally:
                if bash.poll() is None:  # it has timed out, or the test was interrupted
                    os.killpg(bash.pid, signal.SIGKILL)  # also what the page started; a cluster has its own group
                    bash.wait()
            output.seek(0)
            parts = re.split(r"\n<<(\d+)>>\n", output.read())
        job_notice = re.compile(r"^\S+: line \d+: .* Killed .*\n", re.M)  # by bash, of its own children
        texts = [job_notice.sub("", text.replace(str(self.state_dir), "/var/lib/knarr")) for text in parts[::2]]
        return [(int(code), text) for text, code in zip(texts, parts[1::2], strict=False)]


def write_files(page: Path, directory: Path) -> None:
    """Save the files that a page shows."""
    for content, name in FILE.findall(page.read_text()):
        (directory / name).write_text(content)


def check_page(shell: Shell, page: Path, records: bool = False) -> None:
    """Run the commands of a page, and compare their output with the page, or write it there if ``records`` is set."""
    text = page.read_text()
    write_files(page, shell.directory)
    expected = steps(text)
    results = shell.run([step.command for step in expected])
    assert len(results) == len(expected) > 0, results
    for step, (code, printed) in zip(expected, results, strict=True):
        assert code == 0 or step.shown, (step.command, printed)  # a page may show an error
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
