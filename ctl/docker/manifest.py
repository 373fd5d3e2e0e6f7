"""Implements ``docker manifest`` and ``docker buildx imagetools inspect``.

As in Docker, these commands talk to the registry themselves, and need no engine. A manifest list is a local file from
``create`` until ``push``. The file maps the name of each image to its entry in the list.
"""

import asyncio
import json
from base64 import b64encode
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

from knarr.cri_runtime.images.client.bodies import read_bounded
from knarr.cri_runtime.images.client.hosts import Auth, Settings, load_registries, with_fallback
from knarr.cri_runtime.images.client.remote import Remote
from knarr.cri_runtime.images.client.session import Session
from knarr.cri_runtime.images.errors import ImageError, NotInRegistry
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    DOCKER_INDEX,
    DOCKER_MANIFEST,
    INDEXES,
    MANIFEST_BYTES_MAX,
    MANIFESTS,
    OCI_INDEX,
    parse_document,
)
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.ctl.client.context import Context
from knarr.ctl.client.images.credentials import docker_config_file, find_login
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import tabwriter
from knarr.ctl.lib.printing.go_template import render
from knarr.ctl.lib.printing.go_values import Struct
from knarr.storage.files import replace_file

type Json = dict[str, Any]
PLATFORM_KEYS = ("architecture", "os", "os.version", "os.features", "variant")
insecure_option = cli.option("--insecure", is_flag=True, help="Allow communication with an insecure registry.")
list_argument = cli.argument("name", metavar="MANIFEST_LIST")


def _request(
    context: Context, name: str, insecure: bool, method: str = "GET", path: str = "", **options: Any
) -> tuple[bytes, str]:
    """Send a request for an image's manifest, or for ``path`` in its repository. Return the body and its type."""

    async def send() -> tuple[bytes, str]:
        reference = normalize(name)
        registries = with_fallback(load_registries(None), context.layout.registries)
        if insecure:
            registries = replace(registries, tables={reference.domain: Settings(insecure=True)})
        login = find_login(name)
        endpoint = registries.endpoints(reference.domain, Auth(**vars(login)) if login else None)[-1]
        options.setdefault("headers", {"Accept": ", ".join((*INDEXES, *MANIFESTS))})
        options.update({} if method == "GET" else {"actions": "pull,push", "accept_status": (200, 201, 202, 204)})
        async with Session() as session:
            remote = Remote(session, endpoint, reference.path)
            url = remote.url(path or f"manifests/{reference.selector}")
            async with remote.request(method, url, reference.familiar, **options) as response:
                return await read_bounded(response, MANIFEST_BYTES_MAX), response.content_type

    try:
        return asyncio.run(send())
    except NotInRegistry as err:
        raise CtlError(f"no such manifest: {name} ({err})") from err
    except ImageError as err:
        raise CtlError(str(err)) from err


def _fetch(context: Context, name: str, insecure: bool) -> tuple[Json, bytes]:
    """Return the descriptor and the content of a manifest or index in its registry."""
    data, content_type = _request(context, name, insecure)
    try:
        media_type = parse_document(data, content_type).media_type
    except ImageError as err:
        raise CtlError(f"{name}: {err}") from err
    return {"mediaType": media_type, "digest": Digest.of(data), "size": len(data)}, data


def _entry_of(context: Context, name: str, insecure: bool) -> Json:
    """Return the descriptor of a single image, with the platform from its config."""
    descriptor, data = _fetch(context, name, insecure)
    if descriptor["mediaType"] in INDEXES:
        raise CtlError(f"{name} is a manifest list")
    config = json.loads(_request(context, name, insecure, path=f"blobs/{json.loads(data)['config']['digest']}")[0])
    return {**descriptor, "platform": {key: config[key] for key in PLATFORM_KEYS if config.get(key)}}


def _full(name: str) -> str:
    try:
        return str(normalize(name))
    except ImageError as err:
        raise CtlError(str(err)) from err


def _file_of(name: str) -> Path:
    return Path(docker_config_file()).with_name("knarr-manifests") / quote(_full(name), safe="")


def _load(name: str) -> dict[str, Json]:
    if not _file_of(name).exists():
        raise CtlError(f"No such manifest: {name}; 'docker manifest create' creates a list")
    return dict(json.loads(_file_of(name).read_bytes()))


def _store(name: str, entries: dict[str, Json]) -> None:
    _file_of(name).parent.mkdir(parents=True, exist_ok=True)
    replace_file(_file_of(name), json.dumps(entries))


def _index_of(entries: dict[str, Json]) -> str:
    is_docker = all(entry["mediaType"] == DOCKER_MANIFEST for entry in entries.values())
    order = ("mediaType", "size", "digest", "platform")  # with Docker's order and indentation, the digest is the same
    manifests = [{key: entry[key] for key in order} for _, entry in sorted(entries.items())]
    index = {"schemaVersion": 2, "mediaType": DOCKER_INDEX if is_docker else OCI_INDEX, "manifests": manifests}
    return json.dumps(index, indent=3)


@cli.command()
@cli.options(insecure_option, list_argument, cli.argument("members", nargs=-1, required=True, metavar="MANIFEST..."))
@cli.option("-a", "--amend", is_flag=True, help="Amend an existing manifest list.")
def create(context: Context, insecure: bool, name: str, members: tuple[str, ...], amend: bool) -> None:
    """Create a local manifest list from images in a registry."""
    exists = _file_of(name).exists()
    if exists and not amend:
        raise CtlError("refusing to amend an existing manifest list with no --amend flag")
    entries = {_full(member): _entry_of(context, member, insecure) for member in members}
    _store(name, (_load(name) if exists else {}) | entries)
    cli.echo(f"Created manifest list {_full(name)}")


@cli.command()
@cli.options(list_argument, cli.argument("member", metavar="MANIFEST"))
@cli.option("--arch", "architecture", help="Set the architecture.")
@cli.option("--os", help="Set the operating system.")
@cli.option("--os-version", help="Set the version of the operating system.")
@cli.option("--os-features", multiple=True, commas=True, help="Set features of the operating system.")
@cli.option("--variant", help="Set the variant of the architecture.")
def annotate(context: Context, name: str, member: str, **platform: Any) -> None:
    """Change the platform of an image in a local manifest list."""
    entries = _load(name)
    if _full(member) not in entries:
        raise CtlError(f"manifest for image {member} does not exist in {name}")
    entries[_full(member)]["platform"] |= {key.replace("_", "."): value for key, value in platform.items() if value}
    _store(name, entries)


@cli.command()
@cli.options(insecure_option, list_argument)
@cli.option("-p", "--purge", is_flag=True, help="Remove the local manifest list after the push.")
def push(context: Context, insecure: bool, name: str, purge: bool) -> None:
    """Push a manifest list. Its images must be in the same registry."""
    entries = _load(name)
    target = normalize(name)
    for member, entry in entries.items():
        source = normalize(member).by_digest(entry["digest"])
        if source.domain != target.domain:
            raise CtlError(f"cannot use source images from a different registry than the target image: {member}")
        if source.path != target.path:  # a list can only refer to manifests in its own repository
            data = _fetch(context, str(source), insecure)[1]
            for blob in (json.loads(data)["config"], *json.loads(data)["layers"]):
                mount = f"blobs/uploads/?mount={blob['digest']}&from={source.path}"
                _request(context, name, insecure, "POST", mount, sources=(source.path,))
            headers = {"Content-Type": entry["mediaType"]}
            _request(context, name, insecure, "PUT", f"manifests/{entry['digest']}", data=data, headers=headers)
    index = _index_of(entries).encode()
    _request(context, name, insecure, "PUT", data=index, headers={"Content-Type": json.loads(index)["mediaType"]})
    if purge:
        _file_of(name).unlink()
    cli.echo(Digest.of(index))


@cli.command()
def rm(context: Context, names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="LIST...")) -> None:
    """Remove local manifest lists."""
    for name in names:
        _load(name)
        _file_of(name).unlink()


@cli.command()
@cli.options(insecure_option, cli.argument("name", metavar="MANIFEST"))
@cli.option("-v", "--verbose", is_flag=True, help="Also show each image's digest and platform.")
def inspect(context: Context, insecure: bool, name: str, verbose: bool) -> None:
    """Display a local manifest list, or else a manifest or list in its registry."""
    if _file_of(name).exists() and not verbose:
        return cli.echo(_index_of(_load(name)))
    descriptor, data = _fetch(context, name, insecure)
    is_list = descriptor["mediaType"] in INDEXES
    if not verbose:
        return cli.echo(json.dumps(json.loads(data), indent=3 if is_list else "\t"), raw=True)
    images = []
    for entry in json.loads(data)["manifests"] if is_list else [_entry_of(context, name, insecure)]:
        reference = f"{_full(name).partition('@')[0]}@{entry['digest']}" if is_list else _full(name)
        content = _fetch(context, reference, insecure)[1]
        key = "SchemaV2Manifest" if entry["mediaType"] == DOCKER_MANIFEST else "OCIManifest"
        raw = b64encode(content).decode()
        images.append({"Ref": reference, "Descriptor": entry, "Raw": raw, key: json.loads(content)})
    cli.echo(json.dumps(images if is_list else images[0], indent="\t"), raw=True)


@cli.command("inspect")
@cli.Implied("--builder", metavar="NAME", help="Accepted for compatibility; no builder is needed.")
def inspect_image(
    context: Context,
    builder: str | None,
    name: str = cli.argument(),
    raw: bool = cli.option("--raw", help="Show the original JSON manifest."),
    form: str = cli.option("--format", default="", metavar="TEMPLATE", help="A Go template for .Name and .Manifest."),
) -> None:
    """Show details of an image in its registry."""
    descriptor, data = _fetch(context, name, False)
    if raw:
        return cli.echo(data.decode(), nl=False, raw=True)
    document = json.loads(data)
    entries = document.get("manifests") or []
    if form:
        manifest = {"schemaVersion": 2, **descriptor, "manifests": entries} if entries else descriptor
        fields = {"Name": _full(name), "Manifest": _as_struct(manifest)}
        return cli.echo(render(form, Struct(fields, {"name": _full(name), "manifest": manifest})), nl=False, raw=True)
    lines = [f"Name:\t{_full(name)}", f"MediaType:\t{descriptor['mediaType']}", f"Digest:\t{descriptor['digest']}"]
    cli.echo(tabwriter.layout([*lines, *(["\t", "Manifests:\t"] if entries else [])], 1), nl=False)
    lines = []
    for entry in entries:
        platform = "/".join(filter(None, map((entry.get("platform") or {}).get, ("os", "architecture", "variant"))))
        lines += ["  \t", f"  Name:\t{_full(name).partition('@')[0]}@{entry['digest']}"]
        lines += [f"  MediaType:\t{entry['mediaType']}", *([f"  Platform:\t{platform}"] if platform else [])]
    cli.echo(tabwriter.layout(lines[1:], 1), nl=False)


def _as_struct(value: Any) -> Any:
    """Let a template use Go's names for the fields of a JSON value, such as ``.Digest`` for ``digest``."""
    if isinstance(value, dict):
        names = {key: "OS" if key == "os" else key[:1].upper() + key[1:] for key in value}
        return Struct({names[key]: _as_struct(item) for key, item in value.items()}, value)
    return [*map(_as_struct, value)] if isinstance(value, list) else value
