"""Reads crictl's pod and container configs: CRI messages as JSON or YAML, in snake_case or camelCase."""

import base64
import uuid
from pathlib import Path
from typing import TYPE_CHECKING, Any

lazy from google.protobuf.json_format import ParseDict, ParseError

from knarr.ctl.lib.console.text_files import text_of, warn_about
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.storage.user_files import read_file
lazy from knarr.control.api.serialization.errors import DecodeError
lazy from knarr.control.api.serialization.parsing import yaml_documents
lazy from knarr.protos.cri.runtime_pb2 import ContainerConfig, PodSandboxConfig

if TYPE_CHECKING:
    from google.protobuf.descriptor import FieldDescriptor


SIGNAL_PREFIX = "SIGNAL_"


def load_pod_config(path: Path) -> PodSandboxConfig:
    """Read a PodSandboxConfig from a file, generating a UID if there is none. Raises CtlError if it is invalid."""
    config = _load(path, PodSandboxConfig())
    if not (config.metadata.name and config.metadata.namespace):
        raise CtlError(f"{path}: metadata.name and metadata.namespace must be set")
    config.metadata.uid = config.metadata.uid or str(uuid.uuid4())
    return config


def load_container_config(path: Path) -> ContainerConfig:
    """Read a ContainerConfig from a file. Raises CtlError if it is invalid."""
    config = _load(path, ContainerConfig())
    if not config.metadata.name:
        raise CtlError(f"{path}: metadata.name must be set")
    if not config.image.image:
        raise CtlError(f"{path}: image.image must be set")
    config.image.user_specified_image = config.image.user_specified_image or config.image.image
    return config


def _load[ConfigT: ("PodSandboxConfig", "ContainerConfig")](path: Path, message: ConfigT) -> ConfigT:
    try:
        documents = yaml_documents(text_of(str(path), read_file(path)), warn=warn_about(path))
    except FileNotFoundError:
        raise CtlError(f"config at {path} not found") from None
    except DecodeError as err:
        raise CtlError(f"{path} is neither JSON nor YAML: {err}") from err
    data = documents[0] if len(documents) == 1 else None
    if not isinstance(data, dict):
        raise CtlError(f"{path} does not contain a {message.DESCRIPTOR.name}: expected an object")
    for unknown in unknown_fields(data, message.DESCRIPTOR):
        cli.echo(f"warning: {path}: unknown field {unknown} is ignored", err=True)
    encode_env_values(data)
    prefix_signal(data)
    try:
        return ParseDict(data, message, ignore_unknown_fields=True)
    except ParseError as err:
        raise CtlError(f"{path}: {err}") from err


def unknown_fields(data: object, descriptor: Any, path: str = "") -> list[str]:
    """Return the dotted paths of the keys in ``data`` that the protobuf message does not define."""
    if not isinstance(data, dict) or descriptor is None:
        return []
    fields = {name: field for field in descriptor.fields for name in (field.name, field.json_name)}
    unknown = [f"{path}{name}" for name in data if name not in fields]
    for name, value in data.items():
        field = fields.get(name)
        if field is None or _is_map(field):
            continue
        for item in value if isinstance(value, list) else [value]:
            unknown += unknown_fields(item, field.message_type, f"{path}{name}.")
    return unknown


def _is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def encode_env_values(data: dict[str, Any]) -> None:
    """Base64-encode each ``envs[].value`` in place, because protobuf's JSON format requires that for bytes fields."""
    envs = data.get("envs")
    if isinstance(envs, list):
        for env in envs:
            if isinstance(env, dict) and "value" in env:
                env["value"] = base64.b64encode(str(env["value"]).encode()).decode()


def prefix_signal(data: dict[str, Any]) -> None:
    """Rewrite a stop signal such as ``SIGUSR1`` in place to its CRI enum name, ``SIGNAL_SIGUSR1``."""
    for key in ("stop_signal", "stopSignal"):
        name = data.get(key)
        if isinstance(name, str) and not name.startswith(SIGNAL_PREFIX):
            data[key] = SIGNAL_PREFIX + name


def labels_of(pairs: tuple[str, ...]) -> dict[str, str]:
    """Parse ``key=value`` strings into a dict. Raises CtlError."""
    labels = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals or "=" in value:
            raise CtlError(f"incorrectly specified label: {pair}: expected key=value")
        labels[key] = value
    return labels
