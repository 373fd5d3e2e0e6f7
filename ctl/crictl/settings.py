"""Reads and writes crictl's settings file, crictl.yaml."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.formats.text import decode_source
from knarr.storage.files import make_directory, replace_file
from knarr.storage.user_files import read_file
lazy from knarr.ctl.lib.console.text_files import warn_about
lazy from knarr.formats import yaml_reader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

DEFAULT_PATH = Path("/etc/crictl.yaml")
TRUE = ("1", "t", "true")
FALSE = ("0", "f", "false")


@dataclass(frozen=True)
class Settings:
    """The settings in crictl.yaml. An empty string or 0 means that a setting is not set."""

    runtime_endpoint: str = ""
    image_endpoint: str = ""
    timeout: int = 0
    """Seconds to wait for a runtime. With 0, fail immediately if it is unreachable."""
    debug: bool = False
    pull_image_on_create: bool = False
    disable_pull_on_run: bool = False
    max_retries: int = 0
    """How many times to retry connecting to the runtime. A negative number means no limit."""

    def set(self, key: str, text: str) -> Settings:
        """A copy with one key changed. Raises CtlError for an unknown key or a value of the wrong kind."""
        if key not in KEYS:
            raise CtlError(f"no configuration option named {key}: valid options are {', '.join(KEYS)}")
        return replace(self, **{KEYS[key]: _value(key, text, getattr(self, KEYS[key]))})

    def rows(self) -> dict[str, str]:
        """Return the settings as strings, keyed by their names in crictl.yaml."""
        return {key: _text(getattr(self, name)) for key, name in KEYS.items()}


KEYS = {field.name.replace("_", "-"): field.name for field in fields(Settings)}


def read(path: Path) -> Settings:
    """Read a crictl.yaml file. Raises FileNotFoundError if it is missing, and CtlError if it is invalid."""

    def as_text(node: yaml_reader.Node, data: object) -> object:
        return node.text if node.is_scalar else data

    try:
        documents = yaml_reader.load(
            decode_source(read_file(path)), yaml_reader.GO_YAML_3, warn_about(path), convert=as_text
        )
    except FileNotFoundError:
        raise
    except (OSError, ValueError) as err:
        raise CtlError(f"{path}: {err}") from err
    if len(documents) > 1:
        raise CtlError(f"{path} has more than one document")
    return parse(documents[0] if documents else None, path)


def parse(data: object, path: Path) -> Settings:
    """Convert a parsed YAML mapping to Settings. Raises CtlError."""
    if data in (None, ""):
        return Settings()
    if not isinstance(data, Mapping):
        raise CtlError(f"{path}: expected keys and values, such as runtime-endpoint: unix:///run/knarr/cri.sock")
    settings = Settings()
    for key, value in data.items():
        try:
            settings = settings.set(str(key), value if isinstance(value, str) else "a list or mapping")
        except CtlError as err:
            raise CtlError(f"{path}: {err}") from err
    return settings


def write(path: Path, settings: Settings) -> None:
    """Write all keys. An existing file keeps its comments and order. Raises CtlError."""
    try:
        text = decode_source(read_file(path)) if path.exists() else ""
        make_directory(path.parent)
        mode = path.stat().st_mode & 0o777 if path.exists() else 0o600
        content = update_yaml(text, settings.rows()).encode(errors="surrogateescape")
        replace_file(path.resolve(), content, mode, shared=True)
    except OSError as err:
        raise CtlError(f"cannot write {path}: {err.strerror}") from err


def update_yaml(text: str, rows: Mapping[str, str]) -> str:
    """Return the YAML text with the given keys set. Existing keys are updated in place, and new keys are appended."""
    for key, value in rows.items():
        scalar = value if value and not value.startswith(tuple("'\"#&*!|>%@`{[")) else repr(value)
        line = re.compile(rf"^(['\"]?){key}\1[ \t]*:[^\n#]*?(?=[ \t]+#|[ \t]*$)", re.M)
        if line.search(text):
            text = line.sub(lambda match, k=key, w=scalar: f"{k}: {w}", text)  # type: ignore[misc]
        else:
            text += ("" if not text or text.endswith("\n") else "\n") + f"{key}: {scalar}\n"
    return text


def _value(key: str, text: str, current: object) -> Any:
    if isinstance(current, bool):
        if text.lower() not in TRUE + FALSE:
            raise CtlError(f"{key} must be true or false, not {text!r}")
        return text.lower() in TRUE
    if isinstance(current, int):
        if not re.fullmatch(r"[+-]?\d+", text):
            raise CtlError(f"{key} must be a number, not {text!r}")
        return int(text)
    return text


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
