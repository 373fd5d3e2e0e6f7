"""Manifests, indexes and image configs as values (OCI image-spec 1.1; Docker's schema 2 in the same shape).

A layer has three hashes: the digest of the blob as it is transferred (compressed), the diff id of the uncompressed tar,
and the chain id, which covers the layer and all layers below it.
"""

import json
import platform as host_platform
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from knarr.cri_runtime.images.errors import InvalidDigest, InvalidManifest
from knarr.cri_runtime.images.oci import schemas
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.variants import compatible_variants, host_cpu_level, normalize_variant
from knarr.formats import go_json

OCI_INDEX = "application/vnd.oci.image.index.v1+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_CONFIG = "application/vnd.docker.container.image.v1+json"
DOCKER_LAYER = "application/vnd.docker.image.rootfs.diff.tar"
INDEXES = (OCI_INDEX, DOCKER_INDEX)
MANIFESTS = (OCI_MANIFEST, DOCKER_MANIFEST)
CONFIGS = (OCI_CONFIG, DOCKER_CONFIG)
"""Media types of image configs. A manifest with another type of config is an artifact (image-spec, manifest.md)."""
MISLABELED_CONFIGS = ("application/octet-stream", "application/json", "text/html")
"""The media types that old clients and registries gave to image configs by mistake. Docker accepts them."""
_REFERENCE_TYPE = "vnd.docker.reference.type"
"""BuildKit's annotation of an index entry that describes another entry, such as an attestation."""
EMPTY_JSON = "application/vnd.oci.empty.v1+json"

MANIFEST_BYTES_MAX = 4 << 20
"""The largest accepted manifest, index or config. distribution-spec asks registries to accept at least 4 MiB."""

_MACHINES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "armv6l": "arm", "i686": "386"}
_UID_MAX = (1 << 32) - 2
_LAYERS_MAX = 500  # OVL_MAX_STACK of the kernel's fs/overlayfs
EPOCH = "1970-01-01T00:00:00Z"


@dataclass(frozen=True)
class Platform:
    """The platform of an image: ``linux/amd64``, with a variant for some architectures."""

    os: str
    architecture: str
    variant: str = ""

    def __str__(self) -> str:
        """``os/architecture[/variant]``."""
        return "/".join(filter(None, (self.os, self.architecture, self.variant)))

    @property
    def normal_variant(self) -> str:
        """The variant in its usual spelling, such as "v8" for "8"."""
        return normalize_variant(self.architecture, self.variant)

    def fits(self, target: Platform) -> bool:
        """Return whether programs for this platform run on ``target``. An empty variant matches all variants."""
        return (self.os, self.architecture) == (target.os, target.architecture) and (
            not self.variant or self.normal_variant in compatible_variants(target.architecture, target.variant)
        )

    @classmethod
    def parse(cls, text: str) -> Platform:
        """Parse ``linux/arm64/v8``, or ``linux/aarch64`` as Docker does. Raises InvalidManifest."""
        parts = text.split("/")
        if not 2 <= len(parts) <= 3 or not all(parts):
            raise InvalidManifest(f'"{text}" is not a platform; expected os/architecture, for example linux/amd64')
        system, architecture, *variant = parts
        architecture = _MACHINES.get(architecture, architecture)
        return cls(system, architecture, normalize_variant(architecture, "".join(variant)))

    @classmethod
    def host(cls) -> Platform:
        """The platform of this host."""
        machine = host_platform.machine()
        return cls("linux", _MACHINES.get(machine, machine), "v6" if machine == "armv6l" else "")


@dataclass(frozen=True)
class Descriptor:
    """An OCI content descriptor, which refers to a blob by media type, digest and size."""

    media_type: str
    digest: Digest
    size: int
    """The blob's size in bytes."""
    platform: Platform | None = None
    annotations: Mapping[str, str] = field(default_factory=dict, hash=False)
    artifact_type: str = ""
    urls: tuple[str, ...] = ()
    """Other places to download the blob from, for a layer that registries may not distribute ("foreign")."""

    def to_json(self) -> dict[str, Any]:
        """Return the descriptor as OCI JSON."""
        out: dict[str, Any] = {"mediaType": self.media_type, "digest": str(self.digest), "size": self.size}
        if self.artifact_type:
            out["artifactType"] = self.artifact_type
        if self.urls:
            out["urls"] = list(self.urls)
        if self.platform:
            out["platform"] = {"os": self.platform.os, "architecture": self.platform.architecture}
            if self.platform.variant:
                out["platform"]["variant"] = self.platform.variant
        if self.annotations:
            out["annotations"] = dict(self.annotations)
        return out


@dataclass(frozen=True)
class Manifest:
    """One image: its config and its layers, lowest first."""

    media_type: str
    config: Descriptor
    layers: tuple[Descriptor, ...]
    subject: Descriptor | None = None
    """The manifest that this manifest is attached to, for example as a signature."""
    artifact_type: str = ""
    """The OCI artifact type, or an empty string for an image."""
    annotations: Mapping[str, str] = field(default_factory=dict, hash=False)

    def to_bytes(self) -> bytes:
        """Serialize the manifest as canonical JSON."""
        return dump(
            {
                "schemaVersion": 2,
                "mediaType": self.media_type,
                "config": self.config.to_json(),
                "layers": [layer.to_json() for layer in self.layers],
            }
        )


@dataclass(frozen=True)
class Index:
    """An OCI image index, which lists an image's manifests for each platform, or the referrers of a manifest."""

    media_type: str
    manifests: tuple[Descriptor, ...]
    subject: Descriptor | None = None
    artifact_type: str = ""
    annotations: Mapping[str, str] = field(default_factory=dict, hash=False)

    @property
    def images(self) -> list[Descriptor]:
        """The entries that may be images or nested indexes, without artifacts and attestations."""
        return [
            entry
            for entry in self.manifests
            if entry.media_type in (*MANIFESTS, *INDEXES, "")
            and entry.artifact_type in (*CONFIGS, "")  # go-containerregistry copies the type of the config there
            and _REFERENCE_TYPE not in entry.annotations
        ]

    def choose(self, target: Platform) -> Descriptor:
        """The best entry that runs on ``target``.

        If ``target`` has no variant, an entry that runs on every CPU is preferred. An entry for this host's own CPU
        level is chosen only if there is no such entry. Raises InvalidManifest, which lists the available platforms.
        """
        entries = self.images
        best = _best_variant(entries, target)
        if best is None and target == Platform("linux", "amd64") and Platform.host() == target:
            best = _best_variant(entries, replace(target, variant=host_cpu_level()))
        if best is None:  # old tools write entries without a platform: only the image config has it
            best = next((entry for entry in entries if entry.platform is None), None)
        if best is not None:
            return best
        offered = ", ".join(sorted({str(m.platform) for m in entries if m.platform})) or "none"
        raise InvalidManifest(f"the image has no variant for {target}; it offers {offered}")


def _best_variant(entries: Sequence[Descriptor], target: Platform) -> Descriptor | None:
    """Return the first entry with the highest CPU variant that runs on ``target``, or None."""
    order = (*compatible_variants(target.architecture, target.variant), "")
    fitting = [(order.index(e.platform.normal_variant), e) for e in entries if e.platform and e.platform.fits(target)]
    return min(fitting, key=lambda row: row[0])[1] if fitting else None


@dataclass(frozen=True)
class HistoryEntry:
    """One build step in an image's history. ``empty_layer`` is true if the step created no layer."""

    created: str
    created_by: str
    comment: str = ""
    empty_layer: bool = False

    def to_json(self) -> dict[str, Any]:
        """Return the history entry as OCI JSON."""
        out: dict[str, Any] = {"created": self.created, "created_by": self.created_by}
        if self.comment:
            out["comment"] = self.comment
        if self.empty_layer:
            out["empty_layer"] = True
        return out


@dataclass(frozen=True)
class ImageConfig:
    """An OCI image config, with the image's run settings and layers. Unknown fields are kept in ``extra``."""

    os: str = "linux"
    architecture: str = ""
    variant: str = ""
    created: str = EPOCH
    """The creation time in RFC 3339 format."""
    author: str = ""
    user: str = ""
    env: tuple[str, ...] = ()
    """The environment variables, as ``NAME=value`` strings."""
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    working_dir: str = ""
    stop_signal: str = ""
    volumes: tuple[str, ...] = ()
    exposed_ports: tuple[str, ...] = ()
    """The exposed ports, such as ``8080/tcp``."""
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    shell: tuple[str, ...] | None = None
    healthcheck: Mapping[str, Any] | None = field(default=None, hash=False)
    on_build: tuple[str, ...] = ()
    diff_ids: tuple[Digest, ...] = ()
    """The digests of the uncompressed layers, lowest first."""
    history: tuple[HistoryEntry, ...] = ()
    extra: Mapping[str, Any] = field(default_factory=dict, hash=False)
    args_escaped: bool = False
    """Docker's ArgsEscaped flag, which BuildKit sets with every CMD. It only has an effect on Windows."""

    @property
    def environment(self) -> dict[str, str]:
        """``env`` as a dict, without the empty entries that result from nulls in the JSON."""
        return dict(entry.partition("=")[::2] for entry in self.env if entry)

    @property
    def platform(self) -> Platform:
        """The platform that the image runs on."""
        return Platform(self.os, self.architecture, self.variant)

    def to_bytes(self) -> bytes:
        """Serialize the config as canonical JSON. The digest of the result is the image ID."""
        out: dict[str, Any] = {
            **self.extra,
            "created": self.created,
            "architecture": self.architecture,
            "os": self.os,
            "config": self._run_config(),
            "rootfs": {"type": "layers", "diff_ids": [str(d) for d in self.diff_ids]},
            "history": [entry.to_json() for entry in self.history],
        }
        out.update({k: v for k, v in (("variant", self.variant), ("author", self.author)) if v})
        return dump(out)

    def _run_config(self) -> dict[str, Any]:
        fields: dict[str, Any] = {
            "User": self.user,
            "ExposedPorts": {port: {} for port in self.exposed_ports},
            "Env": list(self.env),
            "Entrypoint": _to_list(self.entrypoint),
            "Cmd": _to_list(self.cmd),
            "Volumes": {path: {} for path in self.volumes},
            "WorkingDir": self.working_dir,
            "Labels": dict(self.labels),
            "StopSignal": self.stop_signal,
            "Shell": _to_list(self.shell),
            "Healthcheck": dict(self.healthcheck) if self.healthcheck else None,
            "OnBuild": list(self.on_build),
            "ArgsEscaped": self.args_escaped,
        }
        keep_empty = {
            "Entrypoint",
            "Cmd",
        }  # an empty list is kept: unlike an absent one, it clears the base image's value
        return {k: v for k, v in fields.items() if v or (k in keep_empty and v is not None)}


def _to_list(value: Sequence[str] | None) -> list[str] | None:
    return None if value is None else list(value)


def dump(value: object) -> bytes:
    """Serialize a value as canonical JSON, with sorted keys and no whitespace."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def normalize_config(data: bytes) -> bytes:
    """Rewrite an image config so that any JSON parser finds the values that Go finds. Raises InvalidManifest."""
    return json.dumps(_object(data, "image config", schemas.CONFIG), ensure_ascii=False, separators=(",", ":")).encode()


def chain_ids(diff_ids: Sequence[Digest]) -> list[Digest]:
    """Return the OCI chain ID of each layer, given the layers' diff IDs from the bottom up."""
    chain: list[Digest] = []
    for diff_id in diff_ids:
        chain.append(_chain_id(chain[-1], diff_id) if chain else diff_id)
    return chain


@lru_cache(maxsize=256)  # each step of a build asks for the chain ids of all layers below it
def _chain_id(parent: Digest, diff_id: Digest) -> Digest:
    return Digest.of(f"{parent} {diff_id}".encode())


def parse_document(data: bytes, media_type: str = "") -> Manifest | Index:
    """Parse a manifest or an index, telling them apart by media type or by their fields. Raises InvalidManifest."""
    body = _object(data, "manifest", schemas.DOCUMENT)
    kind = body.get("mediaType") or media_type
    if body.get("schemaVersion") != 2:
        raise InvalidManifest("the manifest's schemaVersion is not 2; push the image again with a current tool")
    if kind in INDEXES or body.get("manifests") is not None:
        entries = tuple(map(parse_descriptor, list_in(body, "manifests")))
        kind = kind if kind in INDEXES else OCI_INDEX
        return Index(
            kind, entries, _subject(body), str(body.get("artifactType") or ""), _strings(body.get("annotations"))
        )
    if not isinstance(body.get("config"), dict):
        raise InvalidManifest("the manifest has no config")
    config = parse_descriptor(body["config"])
    layers = tuple(map(parse_descriptor, list_in(body, "layers")))
    kind = kind if kind in MANIFESTS else OCI_MANIFEST
    artifact_type = "" if _is_image(body, kind, config, layers) else str(body.get("artifactType") or config.media_type)
    return Manifest(kind, config, layers, _subject(body), artifact_type, _strings(body.get("annotations")))


def _subject(body: dict[str, Any]) -> Descriptor | None:
    return parse_descriptor(body["subject"]) if body.get("subject") else None


def _is_image(body: dict[str, Any], kind: str, config: Descriptor, layers: Sequence[Descriptor]) -> bool:
    """Return whether a manifest describes an image. Otherwise it describes an artifact."""
    if config.media_type in MISLABELED_CONFIGS and not body.get("artifactType"):  # artifacts also use these types
        has_layers = bool(layers) and all(layer.media_type.startswith((OCI_LAYER, DOCKER_LAYER)) for layer in layers)
        return kind == DOCKER_MANIFEST or has_layers
    return config.media_type in (*CONFIGS, "")


def parse_descriptor(value: object) -> Descriptor:
    """Parse one descriptor. Raises InvalidManifest."""
    if not isinstance(value, dict):
        raise InvalidManifest("a descriptor is not an object")
    size = value.get("size")
    media_type = value.get("mediaType", "")
    if not isinstance(size, int) or isinstance(size, bool) or size < 0 or not isinstance(media_type, str):
        raise InvalidManifest("a descriptor has an invalid size or mediaType")
    try:
        digest = Digest(str(value.get("digest", "")))
    except InvalidDigest as err:
        raise InvalidManifest(f"a descriptor's digest is invalid: {err}") from err
    return Descriptor(
        media_type,
        digest,
        size,
        _platform(value.get("platform")),
        _strings(value.get("annotations")),
        str(value.get("artifactType") or ""),
        tuple(map(str, urls)) if isinstance(urls := value.get("urls"), list) else (),
    )


def _platform(value: object) -> Platform | None:
    if not isinstance(value, dict):
        return None
    return Platform(str(value.get("os", "")), str(value.get("architecture", "")), str(value.get("variant") or ""))


_KNOWN = {"created", "architecture", "os", "variant", "author", "config", "rootfs", "history"}


def parse_config(data: bytes) -> ImageConfig:
    """Parse an image config. Raises InvalidManifest."""
    body = _object(data, "image config", schemas.CONFIG)
    run = object_in(body, "config")
    rootfs = object_in(body, "rootfs")
    try:
        diff_ids = tuple(Digest(str(d)) for d in list_in(rootfs, "diff_ids"))
    except InvalidDigest as err:
        raise InvalidManifest(f"the image config's rootfs.diff_ids is invalid: {err}") from err
    if len(diff_ids) > _LAYERS_MAX:
        raise InvalidManifest(f"the image has {len(diff_ids)} layers; at most {_LAYERS_MAX} can be mounted")
    return ImageConfig(
        os=str(body.get("os") or "linux"),
        architecture=str(body.get("architecture") or ""),
        variant=str(body.get("variant") or ""),
        created=str(body.get("created") or EPOCH),
        author=str(body.get("author") or ""),
        user=_user(run),
        env=_string_list(run, "Env") or (),
        entrypoint=_string_list(run, "Entrypoint"),
        cmd=_string_list(run, "Cmd"),
        working_dir=str(run.get("WorkingDir") or ""),
        stop_signal=str(run.get("StopSignal") or ""),
        volumes=tuple(sorted(object_in(run, "Volumes"))),
        exposed_ports=tuple(sorted(object_in(run, "ExposedPorts"))),
        labels=_strings(run.get("Labels")),
        shell=_string_list(run, "Shell"),
        healthcheck=run.get("Healthcheck") if isinstance(run.get("Healthcheck"), dict) else None,
        on_build=_string_list(run, "OnBuild") or (),
        args_escaped=run.get("ArgsEscaped") is True,
        diff_ids=diff_ids,
        history=tuple(_history_entry(e) for e in list_in(body, "history") if isinstance(e, dict)),
        extra={k: v for k, v in body.items() if k not in _KNOWN},
    )


def _history_entry(value: dict[str, Any]) -> HistoryEntry:
    return HistoryEntry(
        str(value.get("created") or EPOCH),
        str(value.get("created_by") or ""),
        str(value.get("comment") or ""),
        bool(value.get("empty_layer")),
    )


def _object(data: bytes, what: str, schema: object) -> dict[str, Any]:
    if len(data) > MANIFEST_BYTES_MAX:
        raise InvalidManifest(f"the {what} is larger than {MANIFEST_BYTES_MAX} bytes")
    try:
        body = go_json.loads(data, schema)
    except ValueError as err:
        raise InvalidManifest(f"the {what} is not JSON") from err
    if not isinstance(body, dict):
        raise InvalidManifest(f"the {what} is not a JSON object")
    return body


def list_in(body: dict[str, Any], key: str) -> list[Any]:
    """The list at ``key``, empty if absent. Raises InvalidManifest if it is not a list."""
    value = body.get(key) or []
    if not isinstance(value, list):
        raise InvalidManifest(f"{key} is not a list")
    return value


def object_in(body: dict[str, Any], key: str) -> dict[str, Any]:
    """The object at ``key``, empty if absent. Raises InvalidManifest if it is not an object."""
    value = body.get(key) or {}
    if not isinstance(value, dict):
        raise InvalidManifest(f"{key} is not an object")
    return value


def _user(run: dict[str, Any]) -> str:
    user = str(run.get("User") or "")
    number = user.partition(":")[0]
    if number.isdecimal() and (len(number) > len(str(_UID_MAX)) or int(number) > _UID_MAX):
        raise InvalidManifest(f'the image config\'s User "{user[:40]}" is not a valid user ID')
    return user


def _string_list(run: dict[str, Any], key: str) -> tuple[str, ...] | None:
    value = run.get(key)
    if value is None:
        return None
    if not isinstance(value, list) or not all(isinstance(word, str) for word in value):
        raise InvalidManifest(f"the image config's {key} is not a list of strings")
    return tuple(value)


def _strings(value: object) -> dict[str, str]:
    return {str(k): str(v) for k, v in value.items()} if isinstance(value, dict) else {}
