"""Runs small Go programs as judges, so that tests can compare knarr with Go's standard library.

A judge is one source file that imports only the standard library. It reads one JSON value per line from its standard
input, and writes one JSON value per line. Mark a test that calls it with ``long`` and ``needs(GO)``.
"""

import json
import os
import subprocess
import sys
import tempfile
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

GO = f"{sys.prefix}/go/bin/go"
"""tests/judges.sh installs it, because Debian 12's Go is too old to give the answers of today's Kubernetes."""


def ask_go(program: Path, questions: Iterable[object]) -> list[Any]:
    """Run the Go source file ``program``, and return its answer to each question."""
    lines = [json.dumps(question) + "\n" for question in questions]
    with tempfile.TemporaryDirectory() as scratch:
        offline = {"GOPROXY": "off", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0", "GOFLAGS": ""}
        result = subprocess.run(
            [GO, "run", str(program.resolve())],
            input="".join(lines).encode(),
            capture_output=True,
            cwd=scratch,
            env={"GOCACHE": f"{scratch}/cache", "GOPATH": f"{scratch}/path", **os.environ, **offline},
            check=False,
        )
    assert result.returncode == 0, result.stderr.decode(errors="replace")
    answers = [json.loads(line) for line in result.stdout.splitlines()]
    assert len(answers) == len(lines), f"{program.name} gave {len(answers)} answers to {len(lines)} questions"
    return answers


def fingerprint(answer: object) -> str:
    """Return a short hash of an answer, so that thousands of them can be recorded in a small file."""
    return f"{zlib.crc32(json.dumps(answer, sort_keys=True).encode()):08x}"
