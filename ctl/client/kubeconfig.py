"""Edits kubectl's config files. All entries that are not edited keep their text and their order.

Comments are lost, as with ``kubectl config``. The lock file is the one that kubectl and other programs use.
"""

import json
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from knarr.control.client.kubeconfig import SECTIONS, entries, merge
from knarr.ctl.lib.console.text_files import warn_about
from knarr.ctl.lib.directories import make_user_directory
from knarr.ctl.lib.errors import CtlError
from knarr.formats import yaml_reader
from knarr.formats.text import decode_source
from knarr.formats.yaml_reader.scalars import quote_as_go
from knarr.storage.files import replacing
from knarr.storage.user_files import is_pipe, read_file

Config = dict[str, Any]

LOCK_TIMEOUT_S = 5.0
LOCK_RETRY_S = 0.05


class RawScalar(str):
    """A YAML scalar that keeps its source form, so that ``0755`` or a quoted ``"true"`` is written back unchanged."""

    node: yaml_reader.Node


class _Dumper(yaml.SafeDumper):
    """Writes :class:`RawScalar` back unchanged."""

    def ignore_aliases(self, data: object) -> bool:
        """Return True, so that no YAML aliases are written, as in kubectl."""
        return True


def _represent_raw(dumper: _Dumper, scalar: RawScalar) -> yaml.ScalarNode:
    node = scalar.node
    # The library omits a tag if it would infer the same one from the text and its quotes.
    implied: str = dumper.resolve(  # type: ignore[no-untyped-call, unused-ignore]
        yaml.ScalarNode, node.text, (not node.style, True)
    )
    return yaml.ScalarNode(node.tag or implied, node.text, style=node.style or None)


_Dumper.add_representer(RawScalar, _represent_raw)
quote_as_go(_Dumper)


def parse(text: str, warn: yaml_reader.Warn | None = None) -> Config:
    """Parse a config, preserving the source form of its scalars. Raises ValueError."""
    if _is_json(text):
        documents = [json.loads(text)]
    else:
        nodes = yaml_reader.compose(text, yaml_reader.KUBERNETES, warn)
        documents = [_to_raw(node) for node in nodes if node.value is not None]
    if len(documents) > 1:
        raise ValueError("it has several documents, of which kubectl reads only the first")
    config = documents[0] if documents else {}
    if not isinstance(config, dict):
        raise ValueError("it has no clusters, users and contexts")
    return config


def _is_json(text: str) -> bool:
    """Return whether ``text`` is a JSON object. A leading brace is not enough, because YAML allows it too."""
    try:
        return isinstance(json.loads(text), dict)
    except ValueError:
        return False


def _to_raw(node: yaml_reader.Node) -> Any:
    if isinstance(node.value, dict):
        return {_to_raw(member.key): _to_raw(member.value) for member in node.value.values()}
    if isinstance(node.value, list):
        return [_to_raw(item) for item in node.value]
    if node.value is None:
        return None
    scalar = RawScalar(node.text)
    scalar.node = node
    return scalar


def render(config: Config, as_json: bool = False) -> str:
    """Serialize a kubeconfig as YAML or JSON, preserving the order of its entries."""
    if as_json:
        return json.dumps(config, indent=2) + "\n"
    return str(yaml.dump(config, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=float("inf")))


def change(path: Path, edit: Callable[[Config], None]) -> None:
    """Let ``edit`` change the config in ``path``, which need not exist. Raises CtlError, OSError.

    A symlink is preserved, and the file keeps its mode and owner; a new file is readable only by its owner.
    """
    _require_regular(path)
    named = path.parent.resolve() / path.name
    path = path.resolve()
    make_user_directory(path.parent)
    with ExitStack() as locks:
        # kubectl and kind lock the name that they are given, which may be a link's or its target's. A link may be in
        # a directory where nobody can take a lock.
        if named != path and os.access(named.parent, os.W_OK):
            locks.enter_context(_locked(named))
        locks.enter_context(_locked(path))
        try:
            text = decode_source(read_file(path))
        except FileNotFoundError:
            text = ""
        try:
            config = parse(text, warn_about(path))
            edit(config)
        except (ValueError, TypeError, AttributeError, LookupError) as err:
            raise CtlError(f"{path} is not a valid kubeconfig: {err}") from err
        changed = render(config, as_json=_is_json(text))
        if changed != text:
            _replace(path, changed)


def change_merged(files: Sequence[Path], edit: Callable[[Config], None]) -> Path:
    """Apply ``edit`` to several merged kubeconfig files, and return the path that receives new entries.

    As in kubectl, new entries go into the first existing file, and other entries are changed in the file that defines
    them. Raises CtlError or OSError.
    """
    existing = [path for path in files if path.exists()] or [files[-1]]
    if len(existing) == 1:
        change(existing[0], edit)
        return existing[0]
    for path in filter(is_pipe, existing):  # the command has already drained it
        _require_regular(path)
    configs = {path: parse(decode_source(read_file(path)), warn_about(path)) for path in existing}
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
    """Replace an entry in place, or append a new one. If ``value`` is None, remove the entry."""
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
