"""Save images to files and load them, in the formats of docker, skopeo and podman.

``save`` writes an OCI image layout in a tar. For the docker format it adds a ``manifest.json``, as docker does.

``load`` reads OCI layouts and docker archives of old and new versions, compressed or not, in one pass. It stores every
file as a blob, then reads the index to find the images. A sweep removes the other blobs.
"""

import posixpath
from collections.abc import AsyncIterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.content.blobs import ALGORITHMS
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.errors import ImageError, InvalidArchive, InvalidManifest, UnsafeLayer
from knarr.cri_runtime.images.layers.layer import decompressed_chunks, is_compressed
from knarr.cri_runtime.images.oci import schemas
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    DOCKER_CONFIG,
    DOCKER_INDEX,
    DOCKER_LAYER,
    DOCKER_MANIFEST,
    INDEXES,
    MANIFEST_BYTES_MAX,
    MISLABELED_CONFIGS,
    OCI_CONFIG,
    OCI_INDEX,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    Index,
    Manifest,
    Platform,
    chain_ids,
    dump,
    list_in,
    parse_config,
    parse_descriptor,
    parse_document,
)
from knarr.cri_runtime.images.oci.reference import normalize, parse
from knarr.cri_runtime.images.progress import Report, ignore_progress
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.lookup import find_name_or_pinned
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.upload import read_upload
from knarr.formats import go_json, magic
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import DIRECTORY, FILE, HARD_LINK, SYMLINK, BadArchive, Entry
from knarr.trees.pack import pack
from knarr.trees.tar_reader import chunks_of, read_tar

_REF_NAME = "org.opencontainers.image.ref.name"
_FULL_NAME = "io.containerd.image.name"
_INDEX = "dev.knarr.image.index"
"""The annotation in a saved archive that records the digest of an image's multi-platform index.

If the store lacks some of the platforms, the archive lists the image's manifest instead of the index, because some
programs reject an incomplete index.
"""
_REFERRERS_TAG_PREFIXES = tuple(f"{algorithm}-" for algorithm in ALGORITHMS)
_LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'
_ENTRIES_MAX = 100_000
_OCI_TYPES = {
    DOCKER_INDEX: OCI_INDEX,
    DOCKER_MANIFEST: OCI_MANIFEST,
    DOCKER_CONFIG: OCI_CONFIG,
    DOCKER_LAYER: OCI_LAYER,
    f"{DOCKER_LAYER}.gzip": f"{OCI_LAYER}+gzip",
    f"{DOCKER_LAYER}.zstd": f"{OCI_LAYER}+zstd",
}


# --- saving


@dataclass(frozen=True)
class _SaveEntry:
    """An image or artifact to save, with the full names to save it under."""

    listed: Descriptor
    """The manifest or index that the archive's index.json lists."""
    image: Image | None
    digests: frozenset[Digest]
    """The digests of the blobs to save."""
    names: Mapping[str, Descriptor] = field(default_factory=dict)
    """Maps each image name to the manifest or index that it points to."""
    keeps_digest: bool = False
    """Whether a name or a referrer depends on the manifest's digest. Converting to OCI media types would change it."""


def select_for_save(
    store: ImageStore, references: Sequence[str], referrers: bool = False, unnamed: bool = False
) -> list[_SaveEntry]:
    """Resolve references to the images and artifacts to save. Raises the same errors as ``store.get``.

    An image selected by name is saved with all its platforms if the store has them, and under that name unless
    ``unnamed`` is set. An image selected by ID is saved without a name. If ``referrers`` is set, OCI referrers are
    included recursively.
    """
    selected: dict[Digest, _SaveEntry] = {}
    for reference in references:
        artifact = store.maybe_artifact(reference)
        item = _artifact(store, artifact.manifest) if artifact else _image(store, reference)
        item = selected.get(item.listed.digest, item)
        name = find_name_or_pinned(store.table, reference)
        if name and not unnamed and (item.image or "@" not in name):
            top = store.top(name, item.listed)
            documents = content_of(store.blobs, top).documents if top.media_type in INDEXES else []
            digests = item.digests | {document.digest for document in documents}
            item = replace(item, names={**item.names, name: top}, digests=digests)
        selected[item.listed.digest] = replace(item, keeps_digest=item.keeps_digest or referrers or "@" in reference)
    if not referrers:
        return [*selected.values()]
    subjects = [part.digest for item in selected.values() for part in content_of(store.blobs, item.listed).documents]
    for subject in subjects:
        for descriptor in store.referrers_of(subject):
            if descriptor.digest not in selected:
                selected[descriptor.digest] = _artifact(store, descriptor)
                subjects.append(descriptor.digest)
    return [*selected.values()]


def _image(store: ImageStore, reference: str) -> _SaveEntry:
    image = store.get(reference)
    digests = frozenset((image.manifest.digest, image.id, *(layer.descriptor.digest for layer in image.layers)))
    top = store.top(reference, image.manifest)
    if top.media_type in INDEXES and not (content := content_of(store.blobs, top)).missing:
        return _SaveEntry(top, image, digests | content.digests)
    platform = image.config.platform if image.config.architecture else None
    return _SaveEntry(replace(image.manifest, platform=platform), image, digests)


def _artifact(store: ImageStore, manifest: Descriptor) -> _SaveEntry:
    return _SaveEntry(manifest, None, frozenset(content_of(store.blobs, manifest).digests), keeps_digest=True)


def save(store: ImageStore, images: Sequence[_SaveEntry], docker: bool) -> Iterator[bytes]:
    """Stream the archive in chunks. The same images produce the same bytes. Raises OSError."""
    return pack(_saved_files(store, images, docker))


def _saved_files(store: ImageStore, images: Sequence[_SaveEntry], docker: bool) -> Iterator[Entry]:
    converted: dict[Digest, bytes] = {}
    entries: list[dict[str, Any]] = []
    for named in images:
        is_unchanged = docker or named.keeps_digest
        entries += _index_entries(named, named.listed if is_unchanged else _to_oci(store, named.listed, converted))
    yield _file("oci-layout", _LAYOUT)
    yield _file("index.json", dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}))
    if docker:
        yield _file("manifest.json", _docker_manifest(images))
    yield Entry("blobs", DIRECTORY, 0o755)
    yield Entry("blobs/sha256", DIRECTORY, 0o755)
    for digest in sorted({digest for named in images for digest in named.digests}.union(converted)):
        if digest in converted:
            yield _file(_path(digest), converted[digest])
            continue
        with store.blobs.open(digest) as blob:
            yield Entry(_path(digest), size=store.blobs.size(digest), content=chunks_of(blob))


def _to_oci(store: ImageStore, descriptor: Descriptor, converted: dict[Digest, bytes]) -> Descriptor:
    """Replace Docker's media types, which umoci refuses, with OCI's. New documents are added to ``converted``."""
    media_type = _OCI_TYPES.get(descriptor.media_type, descriptor.media_type)
    if descriptor.media_type not in (DOCKER_INDEX, DOCKER_MANIFEST):
        return replace(descriptor, media_type=media_type)
    document = parse_document(store.blobs.read(descriptor.digest), descriptor.media_type)
    if isinstance(document, Index):
        manifests = [_to_oci(store, entry, converted).to_json() for entry in document.manifests]
        data = dump({"schemaVersion": 2, "mediaType": media_type, "manifests": manifests})
    else:
        config, *layers = (_to_oci(store, blob, converted) for blob in (document.config, *document.layers))
        if config.media_type in MISLABELED_CONFIGS and not document.artifact_type:
            config = replace(config, media_type=OCI_CONFIG)
        data = Manifest(media_type, config, tuple(layers)).to_bytes()
    digest = Digest.of(data)
    converted[digest] = data
    return replace(descriptor, media_type=media_type, digest=digest, size=len(data))


def _index_entries(named: _SaveEntry, listed: Descriptor) -> list[dict[str, Any]]:
    """Return an image's entries for index.json. There is one for each name, or a single one if it has no name."""
    entries = []
    for name, top in sorted(named.names.items()):
        annotations = {**listed.annotations, _FULL_NAME: name}
        annotations |= {_REF_NAME: tag} if (tag := parse(name).tag) else {}
        annotations |= {_INDEX: top.digest} if named.image and top.media_type in INDEXES else {}
        entries.append(replace(listed, annotations=annotations).to_json())
    return entries or [listed.to_json()]


def _docker_manifest(images: Sequence[_SaveEntry]) -> bytes:
    entries = [
        {
            "Config": _path(named.image.id),
            "RepoTags": [parse(name).familiar for name in sorted(named.names) if "@" not in name] or None,
            "Layers": [_path(layer.descriptor.digest) for layer in named.image.layers],
        }
        for named in images
        if named.image
    ]
    return dump(entries)


def _path(digest: Digest) -> str:
    return f"blobs/{digest.algorithm}/{digest.hex}"


def _file(name: str, data: bytes) -> Entry:
    return Entry(name, size=len(data), content=[data])


# --- loading


async def load(store: ImageStore, archive: AsyncIterable[bytes], report: Report = ignore_progress) -> list[str]:
    """Load the images of an archive into the store. Return their names, or the ids of images without a name.

    Raises InvalidArchive, InvalidManifest, UnsafeLayer, ContentMismatch, OSError.
    """
    async with store.holding() as hold:
        files = await read_upload(archive, lambda stream: _ingest(store, stream))
        stored_layers = {layer.chain_id: layer.descriptor for image in store.images() for layer in image.layers}
        await hold([*stored_layers, *(layer.digest for layer in stored_layers.values())])
        loaded: list[str] = []
        images = await in_thread(_images, store, files, stored_layers)
        in_archive = {top.digest for manifest, names in images for top in (manifest, *names.values())}
        for manifest, names in images:
            try:
                document = parse_document(store.blobs.read(manifest.digest), manifest.media_type)
                is_referrer = not names and document.subject is not None and document.subject.digest in in_archive
                if document.artifact_type or isinstance(document, Index) or is_referrer:
                    await store.add_artifact(manifest, dict.fromkeys(names, manifest))
                    loaded += names or [manifest.digest]
                    continue
                image = await store.add(manifest, names, _by_diff_id(store, document, report))
            except ImageError as err:
                raise InvalidArchive(f"the archive's image {[*names] or manifest.digest}: {err}") from err
            loaded += names or [image.id]
        return loaded


def _by_diff_id(store: ImageStore, image: Manifest, report: Report) -> Report:
    """Wrap ``report`` so that it identifies the image's layers by their diff IDs, as ``docker load`` does."""
    config = parse_config(store.blobs.read(image.config.digest))
    diff_ids = {str(layer.digest): diff_id for layer, diff_id in zip(image.layers, config.diff_ids, strict=False)}
    return lambda progress: report(replace(progress, id=diff_ids[progress.id]))


@dataclass(frozen=True)
class _Files:
    """The files of a loaded archive, as maps from paths to blob digests and to link targets."""

    blobs: Mapping[str, Digest]
    links: Mapping[str, str]

    def find(self, path: str) -> Digest | None:
        """The blob of the file at ``path``, following links."""
        path = posixpath.normpath(path)
        for _ in range(8):
            if path not in self.links:
                break
            path = posixpath.normpath(self.links[path])
        return self.blobs.get(path)


def _ingest(store: ImageStore, archive: ChunkReader) -> _Files:
    blobs: dict[str, Digest] = {}
    links: dict[str, str] = {}
    try:
        tar = ChunkReader(decompressed_chunks(archive)) if is_compressed(archive.peek(4)) else archive
        for entry in read_tar(tar):
            name = posixpath.normpath(entry.name)
            if entry.type in (SYMLINK, HARD_LINK):
                base = posixpath.dirname(name) if entry.type == SYMLINK else ""
                links[name] = posixpath.join(base, entry.linkname)
            elif entry.type == FILE:
                blobs[name] = _ingest_file(store, entry)
            if len(blobs) + len(links) > _ENTRIES_MAX:
                raise InvalidArchive(f"the archive has more than {_ENTRIES_MAX} files")
    except (BadArchive, UnsafeLayer) as err:
        raise InvalidArchive(f"this is not an image archive: {err}") from err
    return _Files(blobs, links)


def _ingest_file(store: ImageStore, entry: Entry) -> Digest:
    with store.blobs.writer() as writer:
        for chunk in entry.content:
            writer.write(chunk)
        return writer.commit()


_NamedImage = tuple[Descriptor, dict[str, Descriptor]]
"""A manifest, paired with a map from its names to the manifest or index that each name points to."""


def _images(store: ImageStore, files: _Files, stored_layers: Mapping[Digest, Descriptor]) -> list[_NamedImage]:
    """Return the images in the archive's OCI index, falling back to Docker's manifest.json."""
    index = files.find("index.json")
    manifest = files.find("manifest.json")
    if index is not None and files.find("oci-layout") is not None:
        images = list(_layout_images(store, _json(store, index, "index.json", schemas.DOCUMENT)))
    elif manifest is not None:
        entries = _json(store, manifest, "manifest.json", schemas.DOCKER_ARCHIVE)
        images = list(_docker_images(store, files, entries, stored_layers))
    else:
        raise InvalidArchive("this is not an image archive: it has neither an index.json nor a manifest.json")
    if not images:
        raise InvalidArchive("the archive contains no images")
    return images


def _json(store: ImageStore, digest: Digest, name: str, schema: object) -> Any:
    if store.blobs.size(digest) > MANIFEST_BYTES_MAX:
        raise InvalidArchive(f"the archive's {name} is larger than {MANIFEST_BYTES_MAX} bytes")
    try:
        return go_json.loads(store.blobs.read(digest), schema)
    except ValueError as err:
        raise InvalidArchive(f"the archive's {name} is not JSON") from err


def _layout_images(store: ImageStore, index: object) -> Iterator[_NamedImage]:
    entries = index.get("manifests") if isinstance(index, dict) else None
    if not isinstance(entries, list):
        return
    by_digest: dict[Digest, _NamedImage] = {}
    for entry in entries:
        listed_descriptor = parse_descriptor(entry)
        if listed_descriptor.annotations.get(_REF_NAME, "").startswith(_REFERRERS_TAG_PREFIXES):
            continue  # an index of the referrers tag schema: not needed, since the manifests have their subjects
        descriptor = _manifest_of(store, listed_descriptor)
        top = _top_of(store, listed_descriptor, descriptor)
        names = dict.fromkeys(_annotated_names(listed_descriptor.annotations, top.digest), top)
        by_digest.setdefault(descriptor.digest, (descriptor, {}))[1].update(names)
    yield from by_digest.values()


def _top_of(store: ImageStore, entry: Descriptor, manifest: Descriptor) -> Descriptor:
    """Return the multi-platform index that an archive entry belongs to, or ``manifest`` if there is no such index."""
    digest = Digest(entry.annotations.get(_INDEX, entry.digest))
    if digest == manifest.digest or digest not in store.blobs or store.blobs.size(digest) > MANIFEST_BYTES_MAX:
        return manifest
    data = store.blobs.read(digest)
    index = Descriptor(parse_document(data, OCI_INDEX).media_type, digest, len(data))
    image = parse_document(store.blobs.read(manifest.digest), manifest.media_type)
    # By the config, because the index may list the same image in another compression.
    is_listed = isinstance(image, Manifest) and image.config.digest in content_of(store.blobs, index).seen
    return index if is_listed else manifest


def _manifest_of(store: ImageStore, descriptor: Descriptor) -> Descriptor:
    """Follow nested indexes to the image for this platform, or else to the first image that the archive has."""
    for _ in range(3):
        if descriptor.digest not in store.blobs:
            raise InvalidArchive(f"the archive references {descriptor.digest}, which it does not contain")
        document = parse_document(store.blobs.read(descriptor.digest), descriptor.media_type)
        if isinstance(document, Manifest) or document.subject:
            return Descriptor(document.media_type, descriptor.digest, descriptor.size)
        present = [entry for entry in document.images if entry.digest in store.blobs] or document.images
        try:
            descriptor = replace(document, manifests=tuple(present)).choose(Platform.host())
        except InvalidManifest:
            if not present:
                raise
            descriptor = present[0]
    raise InvalidManifest("the archive's indexes are nested too deeply")


def _annotated_names(annotations: Mapping[str, str], digest: Digest) -> list[str]:
    """Return the image name from an index entry's annotations as a list, which is empty if there is only a bare tag."""
    name = annotations.get(_FULL_NAME) or annotations.get(_REF_NAME, "")
    if _FULL_NAME not in annotations and not (":" in name or "/" in name):
        return []
    reference = normalize(name)
    is_pinned_tag = reference.tag and reference.digest == digest  # the digest then finds the image through its tag
    return [f"{reference.name}:{reference.tag}" if is_pinned_tag else str(reference)]


def _docker_images(
    store: ImageStore, files: _Files, body: object, stored_layers: Mapping[Digest, Descriptor]
) -> Iterator[_NamedImage]:
    """Yield the images of a manifest.json. ``stored_layers`` are the layers of the store, by their chain IDs.

    As in Docker, an archive may omit the layers that the store already has, or put empty files in their place.
    """
    if not isinstance(body, list):
        return
    for entry in body:
        if not isinstance(entry, dict):
            raise InvalidArchive("the archive's manifest.json has an entry that is not an object")
        config = _member(store, files, entry.get("Config"), OCI_CONFIG)
        layers = []
        for number, path in enumerate(list_in(entry, "Layers")):
            blob = files.find(str(path))
            stored = None
            if blob is None or store.blobs.size(blob) == 0:
                diff_ids = parse_config(dump(_json(store, config.digest, "config", schemas.CONFIG))).diff_ids
                stored = stored_layers.get(chain_ids(diff_ids)[number]) if number < len(diff_ids) else None
            layers.append(replace(stored, media_type=OCI_LAYER) if stored else _member(store, files, path, OCI_LAYER))
        manifest = Manifest(OCI_MANIFEST, config, tuple(_with_compression_suffix(store, layer) for layer in layers))
        data = manifest.to_bytes()
        digest = store.blobs.put(data)
        names = [str(normalize(str(tag))) for tag in list_in(entry, "RepoTags")]
        descriptor = Descriptor(OCI_MANIFEST, digest, len(data))
        yield descriptor, dict.fromkeys(names, descriptor)


def _member(store: ImageStore, files: _Files, path: object, media_type: str) -> Descriptor:
    digest = files.find(str(path))
    if digest is None:
        raise InvalidArchive(f'the archive references "{path}", which it does not contain')
    return Descriptor(media_type, digest, store.blobs.size(digest))


def _with_compression_suffix(store: ImageStore, layer: Descriptor) -> Descriptor:
    with store.blobs.open(layer.digest) as file:
        head = file.read(4)
    if head.startswith(magic.GZIP):
        suffix = "+gzip"
    elif head.startswith(magic.ZSTD):
        suffix = "+zstd"
    else:
        suffix = ""
    return Descriptor(layer.media_type + suffix, layer.digest, layer.size)
