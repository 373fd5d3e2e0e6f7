"""What a container's mounts hide, and which file it executes, read from layers and volumes on disk."""

from pathlib import Path
from typing import Any

import pytest

from cri_runtime.pod.diagnosis import diagnose


@pytest.fixture
def spec(tmp_path: Path) -> Any:
    files = {
        "base/bin/sh": Path("/bin/sh").read_bytes()[:4096],
        "base/app/main.py": b"",
        "top/app/kept": b"",
        "top/srv/crlf": b"#!/bin/sh\r\n",
        "volume/kept": b"#!/bin/sh -e\n",
        "outside": b"#!/secret\n",
    }
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    return {
        "lower": [str(tmp_path / "top"), str(tmp_path / "base")],
        "mounts": [{"source": str(tmp_path / "volume"), "target": "/app"}],
        "process": {"args": ["sh"], "env": ["PATH=/bin"], "cwd": "/srv"},
    }


def test_a_mount_hides_the_files_that_the_volume_lacks(spec: Any) -> None:
    assert diagnose(spec)["hidden_files"] == [{"mount_path": "/app", "names": ["main.py"]}]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("./crlf", {"path": "/srv/crlf", "missing_interpreter": "/bin/sh\r", "is_outside_path": False}),
        ("crlf", {"path": "/srv/crlf", "is_outside_path": True}),
        ("/app/kept", {"format": "script", "missing_interpreter": "", "is_executable": False}),
        ("/app/main.py", {"path": None}),
        ("/app/link", {"path": None}),
    ],
)
def test_the_program_is_found_as_the_container_sees_it(spec: Any, name: str, expected: dict[str, Any]) -> None:
    spec["process"]["args"] = [name]
    program = diagnose(spec)["program"]
    assert {key: program.get(key) for key in expected} == expected


def test_a_missing_dynamic_loader_is_named(spec: Any) -> None:
    program = diagnose(spec)["program"]
    assert program["format"] == "elf" and "/ld-" in program["missing_interpreter"]
