"""Container events, and pushing all tags of a repository."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from support.waiting import until


def test_events_are_streamed(node: Any, tmp_path: Path) -> None:
    output_file = tmp_path / "events"
    command = [sys.executable, "-m", "knarr.ctl", *node.flags, "container", "events", "--format", "json"]
    with output_file.open("w") as file, subprocess.Popen(command, stdout=file) as watching:
        try:
            # The first containers may exit before the watch has started, or while it is starting.
            until(lambda: _run(node) and '"die"' in output_file.read_text())
            until(lambda: '"destroy"' in output_file.read_text())
        finally:
            watching.terminate()
    events = [json.loads(line) for line in output_file.read_text().splitlines()]
    assert {event["Action"] for event in events} >= {"die", "destroy"}
    assert {event["Actor"]["Attributes"]["name"] for event in events} == {"told"}
    assert {event["Actor"]["Attributes"].get("exitCode") for event in events if event["Action"] == "die"} == {"3"}


def _run(node: Any) -> bool:
    result = node.run("container", "run", "--rm", "--name", "told", "busybox", "busybox", "sh", "-c", "exit 3")
    return bool(result.returncode == 3)


def test_all_tags_are_pushed(node: Any, registry: str) -> None:
    names = [f"{registry}/team/box:{tag}" for tag in ("1", "2")]
    for name in names:
        node.ctl("image", "tag", "busybox", name)
    output = node.ctl("image", "push", "--all-tags", f"{registry}/team/box")
    node.ctl("image", "rm", *names)
    assert f"{registry}/team/box:1: digest" in output and f"{registry}/team/box:2: digest" in output
    refused = node.run("image", "push", "-a", f"{registry}/team/box:1")
    assert refused.returncode == 1 and "without a tag" in refused.stderr
