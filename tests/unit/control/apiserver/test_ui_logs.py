"""How the web UI merges the runs of a container into one log. The module runs under Node.js."""

import json
import subprocess
from pathlib import Path

import pytest

from knarr.control.apiserver.ui import server
from knarr.control.apiserver.ui.log_lines import PART_BYTES, LineReader

pytestmark = pytest.mark.needs("node")

SCRIPT = """
const { LogBuffer } = await import(process.argv[1]);
const buffer = new LogBuffer();
const source = ({ lines, ...fields }) => ({
  key: "app",
  opening: (run) => `run ${run}`,
  read: async () => ({ lines: lines.map((text) => ({ stamp: text[0], text })), isCut: fields.isCut }),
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


def test_a_log_that_starts_in_the_middle_says_so() -> None:
    assert log_after([{**run(0, "1", "2"), "isCut": True}], [run(0, "2", "3")]) == [
        *("run 0; earlier lines are not loaded", "1", "2", "3")
    ]


REBUILDS = """
globalThis.window = {};
const line = (path) => `2027-01-01T00:00:0${/pods\\/(\\d)/.exec(path)[1]}Z line`;
globalThis.fetch = async (path) => new Response(line(path));
const { collectLogs, logOf } = await import(process.argv[1]);
const podOf = (name) => ({
  metadata: { namespace: "n", name, uid: name, resourceVersion: name },
  spec: { nodeName: "a", containers: [{ name: "main" }] },
  status: { containerStatuses: [{ name: "main", state: { running: {} } }] },
});
const service = { name: "web", containers: [] };
for (const [listed, existing, gaps] of JSON.parse(process.argv[2])) {
  service.pods = [{ namespace: "n", name: listed }];
  collectLogs([{ services: [service] }], [podOf(existing)], gaps);
  await logOf({}, service).refresh();
}
console.log(JSON.stringify(logOf({}, service).lines.map(({ text }) => text)));
"""


@pytest.mark.parametrize(
    ("views", "mark"),
    [
        ([("1", "1", 0), ("3", "3", 1)], "the connection was lost, so runs may be missing here"),
        ([("1", "1", 0), ("2", "1", 0), ("3", "3", 0)], "the log of pod 2 is missing"),
        ([("1", "1", 0), ("1", "1", 1), ("3", "3", 1)], None),
    ],
)
def test_a_run_that_the_browser_never_saw_is_marked(views: list[tuple[str, str, int]], mark: str | None) -> None:
    """Each view is the pod that ``ctl dev`` lists, the pod that exists, and how often the connection was lost."""
    argv = ["node", "--no-warnings", "--input-type=module", "-e", REBUILDS, str(server.FILES / "devlogs.js")]
    texts = json.loads(subprocess.check_output([*argv, json.dumps(views)]))
    texts.remove("some lines may be missing here")  # without a stream, the end of the first run is unknown
    assert texts == ["pod 1", "line", *filter(None, [mark]), "pod 3", "line"]


def test_in_generated_histories_each_line_appears_once_or_its_place_is_marked() -> None:
    script = Path(__file__).with_name("log_histories.mjs")
    argv = ["node", "--no-warnings", script, (server.FILES / "logbuffer.js").as_uri(), "400"]
    result = subprocess.run(argv, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("is_multiplexed", [True, False])
@pytest.mark.parametrize("chunk_bytes", [7, 5000, 10**6])
@pytest.mark.parametrize("length", [PART_BYTES - 1, PART_BYTES, 40_000])
def test_a_long_line_of_the_engine_has_one_timestamp(is_multiplexed: bool, chunk_bytes: int, length: int) -> None:
    stamp = b"2027-01-01T00:00:00.000000001Z "
    line = b"x" * length + b"\n"
    entries = [stamp + line[start : start + PART_BYTES] for start in range(0, len(line), PART_BYTES)] + [stamp + b"end"]
    data = b"".join((b"\1\0\0\0" + len(entry).to_bytes(4)) * is_multiplexed + entry for entry in entries)
    reader = LineReader(is_multiplexed)
    lines = [line for at in range(0, len(data), chunk_bytes) for line in reader.feed(data[at : at + chunk_bytes])]
    assert lines + reader.finish() == [stamp + line, stamp + b"end\n"]
