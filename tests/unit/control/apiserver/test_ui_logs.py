"""How the web UI merges the runs of a container into one log. The module runs under Node.js."""

import json
import subprocess

import pytest

from knarr.control.apiserver.ui import server

pytestmark = pytest.mark.needs("node")

SCRIPT = """
const { LogBuffer } = await import(process.argv[1]);
const buffer = new LogBuffer();
const source = ({ lines, ...fields }) => ({
  key: "app",
  opening: `run ${fields.run}`,
  read: async () => lines.map((text) => ({ stamp: text[0], text })),
  ...fields,
});
for (const sources of JSON.parse(process.argv[2])) await buffer.read(sources.map(source));
console.log(JSON.stringify(buffer.lines.map(({ text }) => text)));
"""


def run(number: int, *lines: str, has_ended: bool = False) -> dict[str, object]:
    """A run of the container. The first character of each line is its timestamp."""
    return {"run": number, "lines": lines, "hasEnded": has_ended}


def log_after(*reads: list[dict[str, object]]) -> list[str]:
    argv = ["node", "--no-warnings", "--input-type=module", "-e", SCRIPT]
    return json.loads(subprocess.check_output([*argv, str(server.FILES / "logbuffer.js"), json.dumps(reads)]))


def test_a_read_that_races_with_a_restart_loses_and_repeats_nothing() -> None:
    reads = [run(0, "1a", "1b")], [run(0, "3")], [run(0, "1a", "1b", "2", has_ended=True), run(1, "3", "4")]
    assert log_after(*reads) == ["run 0", "1a", "1b", "2", "run 1", "3", "4"]


def test_lines_and_runs_that_could_not_be_read_are_marked() -> None:
    assert log_after([run(0, "1")], [run(2, "5")]) == [
        *("run 0", "1", "some lines may be missing here"),
        *("run 2; the runs before it are missing", "5"),
    ]
