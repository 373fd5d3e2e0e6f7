"""Build progress on a terminal (a pseudo-terminal and a small screen emulator) and without one."""

import io
import os
import pty
import re
from collections.abc import Iterator

import pytest

from knarr.ctl.lib.console.progress import Steps, build_display
from knarr.ctl.lib.console.tty_progress import LiveSteps
from knarr.protos.knarr.images_pb2 import Progress

BUILD = [
    Progress(id="1/3", status="running", text="FROM base"),
    Progress(id="2/3", status="running", text="COPY a /a"),
    Progress(id="2/3", status="cached"),
    Progress(id="2/3", status="ended", text="0.0"),
    Progress(id="3/3", status="running", text="RUN make"),
    Progress(id="3/3", status="missed", text="a changed"),
    Progress(id="3/3", status="output", text="10%\r\x1b[31m20%"),
    *(Progress(id="3/3", status="output", text=f"line {n}") for n in range(8)),
]
ENDED = Progress(id="3/3", status="ended", text="1.5")


def screen(text: str) -> list[str]:
    """The lines that a terminal shows of ``text``, which moves up, clears below, and writes lines."""
    rows = [""]
    cursor = 0
    for part in re.split(r"(\x1b\[\d*[AJ]|\r|\n)", text):
        if part.endswith("A"):
            cursor -= int(part[2:-1])
        elif part.endswith("J"):
            rows[cursor:] = [""]
        elif part == "\n":
            cursor += 1
            rows += [""] * (cursor + 1 - len(rows))
        elif part != "\r":
            rows[cursor] += part
    return [row.rstrip() for row in rows]


def test_running_steps_are_shown_in_place_and_finished_ones_stay() -> None:
    out = io.StringIO()
    live = LiveSteps(out)
    for message in BUILD[:7]:
        live.show(message)
    assert screen(out.getvalue()) == [
        *(" => [1/3] FROM base", " => [2/3] COPY a /a CACHED", " -> [3/3] RUN make", "    20%", ""),
    ]
    for message in BUILD[7:]:
        live.show(message)
    assert screen(out.getvalue())[2:] == [" -> [3/3] RUN make", *(f"    line {n}" for n in range(2, 8)), ""]
    live.show(ENDED)
    assert screen(out.getvalue())[2:] == [" => [3/3] RUN make 1.5s", ""]


def test_concurrent_steps_do_not_mix_their_output() -> None:
    out = io.StringIO()
    live = LiveSteps(out, explain=True)
    for number in (1, 2):
        live.show(Progress(id=f"{number}/2", status="running", text=f"RUN {number}"))
    live.show(Progress(id="1/2", status="missed", text="it changed"))
    live.show(Progress(id="2/2", status="output", text="two"))
    live.show(Progress(id="1/2", status="output", text="one"))
    live.show(Progress(id="2/2", status="ended", text="0.2"))
    assert screen(out.getvalue()) == [
        *("    [1/2] cache miss: it changed", " => [2/2] RUN 2 0.2s", " -> [1/2] RUN 1", "    one", ""),
    ]


def test_no_line_is_wider_than_the_screen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "20")
    out = io.StringIO()
    live = LiveSteps(out)
    live.show(Progress(id="1/1", status="running", text="RUN " + "x" * 100))
    live.show(Progress(id="1/1", status="output", text="y" * 100))
    live.show(Progress(id="1/1", status="ended", text="0.2"))
    assert max(map(len, screen(out.getvalue()))) <= 19 and screen(out.getvalue())[0].endswith(" 0.2s")


def test_without_a_terminal_lines_are_appended() -> None:
    out = io.StringIO()
    steps = build_display(out)
    assert isinstance(steps, Steps)
    for message in [*BUILD[:7], ENDED]:
        steps.show(message)
    assert out.getvalue().splitlines() == [
        *("Step 1/3 : FROM base", "Step 2/3 : COPY a /a", " ---> Using cache", "Step 3/3 : RUN make"),
        *("10%", "\x1b[31m20%"),
    ]


@pytest.fixture
def terminal() -> Iterator[int]:
    ends = pty.openpty()
    yield ends[1]
    for fd in ends:
        os.close(fd)


def test_live_steps_are_chosen_on_a_terminal_or_by_flag(terminal: int) -> None:
    with os.fdopen(os.dup(terminal), "w") as tty:
        assert isinstance(build_display(tty), LiveSteps)
        assert isinstance(build_display(tty, "plain"), Steps)
        assert isinstance(build_display(tty, quiet=True), Steps)
    assert isinstance(build_display(io.StringIO(), "tty"), LiveSteps)


@pytest.mark.parametrize("style", ["tty", "plain"])
@pytest.mark.parametrize("step", ["", "1/2"])
def test_a_long_file_operation_shows_its_progress(style, step):
    out = io.StringIO()
    build_display(out, style).show(Progress(id=step, status="working", text="copying files", current_bytes=2_500_000))
    assert "copying files: 2.5mb" in out.getvalue().lower()
