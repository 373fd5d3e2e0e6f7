"""Disk usage of containers: their logs, ``system df`` and ``system prune``."""

import json
from pathlib import Path
from typing import Any

BUSYBOX = ("busybox", "busybox")


def test_a_rotated_log_is_read_across_its_files(node: Any) -> None:
    script = "i=100; while [ $i -lt 400 ]; do echo line$i; i=$((i+1)); done"
    flags = ("--log-opt", "max-size=8k", "--log-opt", "max-file=3")
    container = node.container("run", "-d", *flags, *BUSYBOX, "sh", "-c", script).strip()
    node.container("wait", container)
    assert node.container("logs", container) == "".join(f"line{number}\n" for number in range(100, 400))
    assert node.container("logs", "-n", "250", container).splitlines()[0] == "line150"
    files = sorted(Path(node.base, "x/containers", container).glob("container.log*"))
    assert [path.name for path in files] == ["container.log", "container.log.1"]
    assert all(path.stat().st_size <= 8 << 10 for path in files)


def test_df_and_prune(node: Any) -> None:
    node.container("volume", "create", "kept")
    node.container(
        "run", "--name", "stopped", "-v", "/data", *BUSYBOX, "sh", "-c", "echo 12345 >/file; echo 1 >/data/file"
    )
    running = node.container("run", "-d", *BUSYBOX, "sleep", "1000").strip()
    rows = {row["Type"]: row for row in map(json.loads, node.container("system", "df", "--format=json").splitlines())}
    assert (rows["Containers"]["TotalCount"], rows["Containers"]["Active"]) == ("2", "1")
    images = set(node.ctl("image", "ls", "-q").split())  # other tests of this node have some, too
    assert (rows["Images"]["TotalCount"], rows["Images"]["Active"]) == (str(len(images)), "1")
    assert rows["Images"]["Reclaimable"].endswith("%)") and not rows["Images"]["Reclaimable"].endswith("(0%)")
    assert (rows["Local Volumes"]["TotalCount"], rows["Local Volumes"]["Active"]) == ("2", "1")
    assert node.container("system", "df").split()[:5] == ["TYPE", "TOTAL", "ACTIVE", "SIZE", "RECLAIMABLE"]
    output = node.container("system", "prune", "--volumes", "-f")
    assert "Deleted Containers:" in output and "Deleted Volumes:" in output and "Total reclaimed space: " in output
    assert node.container("ps", "-aq", "--no-trunc").split() == [running]
    assert node.container("volume", "ls", "-q").split() == ["kept"]
    node.container("volume", "rm", "kept")
    assert "busybox" in node.ctl("image", "ls")
