"""The information for other programs: events of containers, and all tags of a repository."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any


def test_events_as_they_happen(node: Any, eventually: Callable[..., Any], tmp_path: Path) -> None:
    said = tmp_path / "events"
    command = [sys.executable, "-m", "ctl", *node.flags, "container", "events", "--format", "json"]
    with said.open("w") as file, subprocess.Popen(command, stdout=file) as watching:
        try:
            # The first containers may end before it watches, or while it begins to.
            eventually(lambda: _run(node) and '"die"' in said.read_text())
            eventually(lambda: '"destroy"' in said.read_text())
        finally:
            watching.terminate()
    seen = [json.loads(line) for line in said.read_text().splitlines()]
    assert {each["Action"] for each in seen} >= {"die", "destroy"}
    assert {each["Actor"]["Attributes"]["name"] for each in seen} == {"told"}
    assert {each["Actor"]["Attributes"].get("exitCode") for each in seen if each["Action"] == "die"} == {"3"}


def _run(node: Any) -> bool:
    done = node.run("container", "run", "--rm", "--name", "told", "busybox", "busybox", "sh", "-c", "exit 3")
    return bool(done.returncode == 3)


def test_all_tags_are_pushed(node: Any, registry: str) -> None:
    names = [f"{registry}/team/box:{tag}" for tag in ("1", "2")]
    for name in names:
        node.ctl("image", "tag", "busybox", name)
    said = node.ctl("image", "push", "--all-tags", f"{registry}/team/box")
    node.ctl("image", "rm", *names)
    assert f"{registry}/team/box:1: digest" in said and f"{registry}/team/box:2: digest" in said
    refused = node.run("image", "push", "-a", f"{registry}/team/box:1")
    assert refused.returncode == 1 and "without a tag" in refused.stderr
