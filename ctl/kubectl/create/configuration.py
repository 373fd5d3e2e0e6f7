"""``ctl create namespace``, ``serviceaccount`` and ``configmap``."""

import os
import re
from collections.abc import Iterable, Sequence
from itertools import chain
from pathlib import Path

from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.console.text_files import limit_total
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.storage.user_files import read_file
lazy from knarr.control.api.codec import to_json
lazy from knarr.ctl.lib.kustomize.generators import name_hash

ENV_NAME = re.compile(r"[-._a-zA-Z][-._a-zA-Z0-9]*")

LITERAL = cli.option(
    "--from-literal", "literals", multiple=True, metavar="KEY=VALUE", help="Entry as KEY=VALUE; repeatable."
)
FILE = cli.option(
    "--from-file",
    "files",
    multiple=True,
    commas=True,
    metavar="[KEY=]FILE",
    help="File, or directory of files, to read entries from; repeatable.",
)
ENV_FILE = cli.option(
    "--from-env-file",
    "env_files",
    multiple=True,
    commas=True,
    metavar="FILE",
    help="File with a KEY=VALUE entry per line.",
)
HASH = cli.option("--append-hash", "is_hashed", is_flag=True, help="Append a hash of the content to the name.")


@generator("namespace")
def namespace(name: str = cli.argument()) -> core.Namespace:
    """Create a namespace."""
    return core.Namespace(metadata={"name": name})


@generator("serviceaccount")
def service_account(name: str = cli.argument()) -> core.ServiceAccount:
    """Create a service account."""
    return core.ServiceAccount(metadata={"name": name})


@generator("configmap")
@LITERAL
@FILE
@ENV_FILE
@HASH
def config_map(
    literals: Sequence[str], files: Sequence[str], env_files: Sequence[str], is_hashed: bool, name: str = cli.argument()
) -> core.ConfigMap:
    """Create a config map: 'ctl create configmap app --from-literal=level=debug --from-file=app.conf'."""
    obj = core.ConfigMap(metadata={"name": name})
    for key, value in entries(literals, files, env_files).items():
        try:
            obj.data[key] = value.decode()
        except UnicodeDecodeError:
            obj.binaryData[key] = value
    if is_hashed:
        append_hash(obj)
    return obj


def append_hash(obj: core.ConfigMap | core.Secret) -> None:
    """Append the hash of its content to the object's name, as kubectl computes it."""
    document = to_json(obj)
    content = {"kind": document["kind"], "name": obj.metadata.name, "data": document.get("data", {})}
    if isinstance(obj, core.Secret):
        content["type"] = obj.type
    elif obj.binaryData:
        content["binaryData"] = document["binaryData"]
    obj.metadata.name += f"-{name_hash(content)}"


def entries(literals: Sequence[str], files: Sequence[str], env_files: Sequence[str]) -> dict[str, bytes]:
    """Collect ConfigMap or Secret data from the ``--from-*`` flags. Raises CtlError for bad files or duplicate keys."""
    if env_files and (literals or files):
        raise CtlError("--from-env-file cannot be combined with --from-file or --from-literal")
    data: dict[str, bytes] = {}
    for key, value in limit_total(chain(_literals(literals), _files(files), _lines(env_files))):
        if key in data:
            raise CtlError(f'cannot add key "{key}", another key by that name already exists')
        data[key] = value
    return data


def _literals(texts: Sequence[str]) -> Iterable[tuple[str, bytes]]:
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals or not key:
            raise CtlError(f'invalid --from-literal "{text}", expected KEY=VALUE')
        yield key, value.encode(errors="surrogateescape")  # an argument may have any bytes


def _files(texts: Sequence[str]) -> Iterable[tuple[str, bytes]]:
    for text in texts:
        key, equals, name = text.rpartition("=")
        path = Path(name)
        if path.is_dir():
            if equals:
                raise CtlError("cannot give a key name for a directory path")
            yield from ((file.name, _content(file)) for file in sorted(path.iterdir()) if file.is_file())
        else:
            yield key if equals else path.name, _content(path)


def _lines(names: Sequence[str]) -> Iterable[tuple[str, bytes]]:
    """Yield the entries of env files. As in kubectl, a bare key takes its value from the environment."""
    for name in names:
        try:
            lines = list(env_lines(_content(Path(name))))
        except ValueError as err:
            raise CtlError(f"env file {name}: {err}") from err
        for line in lines:
            key, equals, value = line.partition("=")
            if not ENV_NAME.fullmatch(key):
                hint = ": remove the 'export'" if key.startswith("export ") else ""
                rule = "letters, digits, '_', '-' or '.', and must not start with a digit"
                raise CtlError(f'env file {name}: "{key}" is not a valid key name, which consists of {rule}{hint}')
            yield key, (value if equals else os.environ.get(key, "")).encode()


def _content(path: Path) -> bytes:
    try:
        return read_file(path)
    except OSError as err:
        raise CtlError(f"cannot read {path}: {err.strerror}") from err
