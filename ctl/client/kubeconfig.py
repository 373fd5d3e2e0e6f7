"""Edits kubectl's config files. All entries that are not edited keep their text and their order.

Comments are lost, as with ``kubectl config``. The lock file is the one that kubectl and other programs use.
"""

import json
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from knarr.control.client.kubeconfig import SECTIONS, entries, merge
from knarr.ctl.lib.errors import CtlError
from knarr.formats.text import decode_text
from knarr.storage.files import make_directory, replacing
from knarr.storage.user_files import is_pipe, read_file

Config = dict[str, Any]

LOCK_TIMEOUT_S = 5.0
LOCK_RETRY_S = 0.05


class RawScalar(str):
    """A scalar that keeps its source form: ``0755`` is not 493, and a quoted ``"true"`` is not true."""

    node: yaml.ScalarNode


class _Loader(yaml.SafeLoader):
    """Reads every scalar as :class:`RawScalar`."""


class _Dumper(yaml.SafeDumper):
    """Writes :class:`RawScalar` back unchanged."""

    def ignore_aliases(self, data: object) -> bool:
        """Write no aliases, like kubectl."""
        return True


def _construct_raw(loader: yaml.SafeLoader, node: yaml.ScalarNode) -> RawScalar | None:
    if node.tag == "tag:yaml.org,2002:null":
        return None
    scalar = RawScalar(node.value)
    scalar.node = node
    return scalar


for _kind in ("str", "int", "float", "bool", "null", "timestamp", "binary"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_kind}", _construct_raw)
_Dumper.add_representer(RawScalar, lambda dumper, value: value.node)


def parse(text: str) -> Config:
    """Parse a config, preserving the source form of its scalars. Raises ValueError."""
    if text.lstrip().startswith("{"):
        config = json.loads(text)
    else:
        try:
            config = yaml.load(text, _Loader)
        except yaml.YAMLError as err:
            # The error's own text quotes the line, which may have a token.
            mark = getattr(err, "problem_mark", None)
            where = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
            raise ValueError(f"{where}{getattr(err, 'problem', '') or 'it is not valid YAML'}") from None
    if not isinstance(config or {}, dict):
        raise ValueError("it has no clusters, users and contexts")
    return config or {}


def render(config: Config, as_json: bool = False) -> str:
    """The text of a config. Entries keep their order."""
    if as_json:
        return json.dumps(config, indent=2) + "\n"
    return str(yaml.dump(config, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=float("inf")))


def change(path: Path, edit: Callable[[Config], None]) -> None:
    """Let ``edit`` change the config in ``path``, which need not exist. Raises CtlError, OSError.

    A symlink is preserved, and the file keeps its mode and owner; a new file is readable only by its owner.
    """
    _require_regular(path)
    path = path.resolve()
    make_directory(path.parent)
    with _locked(path):
        try:
            text = decode_text(read_file(path))
        except FileNotFoundError:
            text = ""
        try:
            config = parse(text)
            edit(config)
        except (ValueError, TypeError, AttributeError, LookupError) as err:
            raise CtlError(f"{path} is not a valid kubeconfig: {err}") from err
        changed = render(config, as_json=text.lstrip().startswith("{"))
        if changed != text:
            _replace(path, changed)


def change_merged(files: Sequence[Path], edit: Callable[[Config], None]) -> Path:
    """Let ``edit`` change several files as one merged config, by kubectl's rules: new entries go into the first file
    that exists, and an existing entry is changed in the file that defines it. Returns that first file. Raises CtlError,
    OSError."""
    existing = [path for path in files if path.exists()] or [files[-1]]
    if len(existing) == 1:
        change(existing[0], edit)
        return existing[0]
    for path in filter(is_pipe, existing):  # the command has already drained it
        _require_regular(path)
    configs = {path: parse(decode_text(read_file(path))) for path in existing}
    before, after = merge([*configs.items()]), merge([*configs.items()])
    edit(after)
    for section in SECTIONS:
        old, new = entries(before, section), entries(after, section)
        for name in [name for name in old | new if old.get(name) != new.get(name)]:
            path = next((path for path in existing if name in entries(configs[path], section)), existing[0])
            change(path, partial(put, section=section, name=name, value=new.get(name)))
    if before["current-context"] != after["current-context"]:
        change(existing[0], lambda config: config.update({"current-context": after["current-context"]}))
    return existing[0]


def put(config: Config, section: str, name: str, value: Config | None) -> None:
    """Replace an entry in place, or append a new one. If ``value`` is None, remove the entry. Pure."""
    others = config.get(section) or []
    names = [str(entry.get("name")) for entry in others]
    index = names.index(name) if name in names else len(names)
    added = [] if value is None else [{"name": name, SECTIONS[section]: value}]
    config[section] = [*others[:index], *added, *others[index + 1 :]]


def _require_regular(path: Path) -> None:
    if path.exists() and not path.is_file():
        raise CtlError(f"the config {path} cannot be changed, because it is not a regular file")


def _replace(path: Path, text: str) -> None:
    """Replace the file atomically, so that no program reads half of it."""
    with replacing(path, 0o600, shared=True) as file:
        file.write(text.encode())  # UTF-8, which kubectl expects in every locale
        with suppress(FileNotFoundError):
            old = path.stat()
            if (old.st_uid, old.st_gid) != (os.geteuid(), os.getegid()):
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
            os.fchmod(file.fileno(), old.st_mode & 0o7777)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    lock = path.with_name(f"{path.name}.lock")
    deadline = time.monotonic() + LOCK_TIMEOUT_S
    while True:
        try:
            os.close(os.open(lock, os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0))
            break
        except FileExistsError:
            if time.monotonic() > deadline:
                raise CtlError(f"{path} is locked by another process: if there is none, remove {lock}") from None
            time.sleep(LOCK_RETRY_S)
    try:
        yield
    finally:
        lock.unlink(missing_ok=True)
