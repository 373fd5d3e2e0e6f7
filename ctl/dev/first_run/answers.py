"""Stores the user's answers to setup questions in a private file outside the project.

The answers may contain secrets. The file therefore records the identity of the project directory, so that a different
project at the same path cannot reuse them.
"""

import json
import os
from dataclasses import asdict, dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.project.offers import NO_OWN_CODE, PREBUILT
from knarr.ctl.dev.project.questions import Flag
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.origin import Origin, directory_of, identity_of, read_identity
from knarr.ctl.projects.ownership import is_outdated, may_be_same
from knarr.ctl.projects.progress import warn
from knarr.storage.files import make_directory, replace_file

VERSION = 1


@dataclass
class Choices:
    """The user's answers for one combination of command-line flags.

    ``refused`` lists the prompts of the suggestions that the user declined.
    """

    flags: list[Flag] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    chart_values: dict[str, str] = field(default_factory=dict)


@dataclass
class Answers:
    """All stored answers for one project directory.

    ``choices`` is keyed by the flags that the user typed, because different flags may select a different application.
    """

    choices: dict[str, Choices] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    object_values: dict[str, dict[str, str]] = field(default_factory=dict)

    def assign_namespaces(self, keys: list[Key]) -> bool:
        """Add namespaces to the Secret and ConfigMap values stored by version 0.4. Return whether anything changed.

        The values are assigned to the object in ``keys`` with the same kind and name, unless that name is used in
        several namespaces.
        """
        stored = self.object_values
        names = [str(key) for key in keys] + [name.partition(" ")[0] for name in stored if " " in name]
        assigned = [key for key in keys if str(key) in stored and names.count(str(key)) == 1]
        stored.update({key.qualified: stored[str(key)] for key in assigned})
        return bool(assigned)


def path_of(directory: Path) -> Path:
    """Return the path of the file that stores the answers for a project directory."""
    base = Path(os.environ.get("XDG_STATE_HOME", ""))
    if not base.is_absolute():
        base = Path(os.path.expanduser("~/.local/state"))  # noqa: PTH111 (Path may raise)
    digest = sha256(os.fsencode(directory)).hexdigest()
    return base / "knarr" / "projects" / f"{digest[:32]}.json"


def read_answers(directory: Path) -> Answers:
    """Read a directory's stored answers. Raises CtlError if a newer version of knarr wrote the file."""
    path = path_of(directory)
    # Unlike Path, os.path does not raise for a directory that cannot be searched.
    if not os.path.isfile(path):  # noqa: PTH113
        return Answers()
    try:
        stored = json.loads(path.read_bytes())
        if stored["version"] > VERSION:
            fail(f"a newer version of knarr has written the answers in {path}: upgrade knarr, or delete that file")
        recorded = identity_of(stored["directory"])
        current = read_identity(directory)
        if directory_of(stored["directory"]) != directory or not may_be_same(recorded, current):
            warn("the earlier answers for this path are not used, because another directory was there then")
            return Answers()
        choices = {key: _parse_choices(item) for key, item in stored["choices"].items()}
        objects = stored.get("object_values", {})  # version 0.3 did not write them
        object_values = {name: _parse_strings(values) for name, values in objects.items()}
        answers = Answers(choices, _parse_strings(stored["variables"]), object_values)
        if is_outdated(recorded, current):
            write_answers(directory, answers)
        return answers
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        warn(f"the earlier answers in {path} cannot be read, and are not used: delete that file")
        return Answers()


def write_answers(directory: Path, answers: Answers) -> None:
    """Save the answers. A failure only causes a warning, because the current run does not need the file."""
    path = path_of(directory)
    stored = {"version": VERSION, "directory": Origin(directory, "").annotation(), **asdict(answers)}
    try:
        make_directory(path.parent, 0o700, 0o700)
        replace_file(path, json.dumps(stored, indent=2), 0o600, shared=True)
    except OSError as err:
        warn(f"cannot remember the answers in {path}: {err.strerror}. XDG_STATE_HOME chooses another directory")


def _parse_choices(item: Any) -> Choices:
    flags = [(str(flag), str(value)) for flag, value in item["flags"]]
    # A question is identified by its prompt, and version 0.5 worded this one differently.
    refused = [str(prompt).replace(NO_OWN_CODE, PREBUILT) for prompt in item["refused"]]
    return Choices(flags, refused, _parse_strings(item["chart_values"]))


def _parse_strings(values: Any) -> dict[str, str]:
    return {name: str(value) for name, value in values.items()}
