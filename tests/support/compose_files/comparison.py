"""Runs ``config`` with both programs, and compares the data that they print."""

import io
import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT
from knarr.formats import yaml_reader

COMPOSE = Path(os.environ.get("KNARR_TEST_PLUGINS", "/usr/libexec/docker/cli-plugins"), "docker-compose")
ABSENT = "(absent)"
_ONLY_WE_PRINT = r"build\.context: .*|permissions: 'rwm'|volume: \{\}"
DELIBERATE = {
    "cannot work": r"only ctl fails: .*(\.restart: |\.expose\[|writable: write ro|Windows path|a number or a range)",
    "internal error": r"only Docker Compose fails: (panic:|json: error|cannot override \S+(x-|ssh|ulimits))",
    "starts with `x-`": r".*\.(labels|annotations|args)\.(x-|#extensions)",
    "relative `device`": r"\.volumes\..*\.driver_opts\.device: '/.* instead of '[^/]",
    "single letter": r"only ctl fails: .* undefined volume [a-z]:",
    "same meaning": rf".*\.(networks\.[^:]+: None instead of \{{\}}|({_ONLY_WE_PRINT}) instead of '\(absent\)')$",
}
"""The differences that stay. Each key is a phrase of docs/run/compose.md, and each value matches the differences."""


class Result(NamedTuple):
    code: int
    stdout: str
    stderr: str

    def data(self) -> object:
        if self.stdout.startswith("{"):
            return json.loads(self.stdout)
        return yaml_reader.load(self.stdout, yaml_reader.GO_YAML_3)[0]


def run_reference(directory: Path, arguments: list[str], environment: dict[str, str]) -> Result:
    """Run Docker Compose, with the address of an engine that does not exist."""
    environment = {**environment, "DOCKER_HOST": f"unix://{os.devnull}"}
    process = subprocess.run([COMPOSE, *arguments], cwd=directory, env=environment, capture_output=True, check=False)
    return Result(process.returncode, process.stdout.decode(), process.stderr.decode())


def run_ours(directory: Path, arguments: list[str], environment: dict[str, str]) -> Result:
    """Run ``ctl compose`` in this process. Any exception other than CtlError is a bug, and is not caught."""
    with (
        chdir(directory),
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch("signal.signal"),
        redirect_stdout(io.StringIO()) as stdout,
        redirect_stderr(io.StringIO()) as stderr,
    ):
        try:
            command, context, values = read(ROOT, ["compose", *arguments], Context)
            code = command.run(context, **values) or 0
        except CtlError as err:
            return Result(1, stdout.getvalue(), f"{stderr.getvalue()}error: {err}")
    return Result(code, stdout.getvalue(), stderr.getvalue())


def differences(ours: Result, reference: Result) -> list[str]:
    """Describe each difference. Two failures count as the same result, whatever their messages are."""
    if ours.code and reference.code:
        return []
    if ours.code:
        return [f"only ctl fails: {ours.stderr.splitlines()[-1]}"]
    if reference.code:
        lines = [line for line in reference.stderr.splitlines() if "level=warning" not in line]
        return [f"only Docker Compose fails: {' '.join(lines[:3])}"]
    return list(_compare(ours.data(), reference.data(), ""))


def deliberate_difference(ours: Result, reference: Result, source: str) -> str | None:
    """Return the phrase with which the manual explains why the results differ, or None if it does not.

    ``source`` is the text of all files of the project.
    """
    invalid_key = re.search(r"error: \S+: services\.\S+\.(\w+)", ours.stderr)
    if invalid_key and not reference.code and source.count(f" {invalid_key[1]}: ") > 1:
        return "checks each file separately"
    if 'network_mode: ""' in source and all(
        re.match(r"\S*\.networks\b", item) for item in differences(ours, reference)
    ):
        return "`network_mode` is empty"
    if reference.code and not ours.code and "Docker Compose refuses this" in ours.stderr:
        return "Docker Compose refuses this"
    phrases = [
        next((phrase for phrase, pattern in DELIBERATE.items() if re.match(pattern, difference)), None)
        for difference in differences(ours, reference)
    ]
    return phrases[0] if phrases and all(phrases) else None


def _compare(ours: object, reference: object, path: str) -> Iterator[str]:
    if path.endswith(("extra_hosts", "develop.watch", "build.secrets")) and isinstance(reference, list):
        # Compose may repeat an item that two files have, which has no effect in these lists.
        reference = [item for index, item in enumerate(reference) if item not in reference[:index]]
    if isinstance(ours, dict) and isinstance(reference, dict):
        for key in ours | reference:
            yield from _compare(ours.get(key, ABSENT), reference.get(key, ABSENT), f"{path}.{key}")
    elif isinstance(ours, list) and isinstance(reference, list) and len(ours) == len(reference):
        for our_item, reference_item in zip(ours, reference, strict=True):
            yield from _compare(our_item, reference_item, f"{path}[]")
    elif ours != reference:
        yield f"{path}: {ours!r} instead of {reference!r}"
