"""Converts between the messages of ``knarr.images.v1.Images`` and the types of the image store and the builder."""

import json
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from ipaddress import ip_address
from pathlib import Path

from knarr.cri_runtime.build.commit import NewImage
from knarr.cri_runtime.build.context_cache import CachedContext
from knarr.cri_runtime.build.execute import BuildRequest
from knarr.cri_runtime.build.instructions import NETWORKS
from knarr.cri_runtime.images.client.hosts import Auth
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.errors import ImageInputError, InvalidReference
from knarr.cri_runtime.images.oci.manifest import Descriptor
from knarr.cri_runtime.images.oci.reference import parse
from knarr.cri_runtime.images.progress import Progress
from knarr.cri_runtime.images.storage.image import Artifact, Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.protos.knarr import images_pb2 as pb

_CREATED = "org.opencontainers.image.created"


def image_message(store: ImageStore, image: Image, with_blobs: bool = False) -> pb.Image:
    """Convert an image to its protobuf message."""
    return pb.Image(
        id=image.id,
        repo_tags=image.repo_tags,
        repo_digests=image.repo_digests,
        created_s=_seconds(image.config.created),
        size_bytes=image.size_bytes,
        labels=image.config.labels,
        layers=layer_messages(store, image),
        blobs=_blob_messages(store, image) if with_blobs else (),
    )


def _blob_messages(store: ImageStore, image: Image) -> Iterator[pb.Blob]:
    """Yield the blobs that are stored for an image, including those of other platforms that were pulled with it."""
    tops = {image.manifest, *(store.top(name, image.manifest) for name in (*image.repo_tags, *image.repo_digests))}
    for digest in {digest for top in tops for digest in content_of(store.blobs, top).digests}:
        yield pb.Blob(digest=digest, size_bytes=store.blobs.size(digest))


def to_new_image(new: pb.NewImage) -> NewImage:
    """Convert a commit or import request's tag, author, comment and changes to the builder's options."""
    return NewImage(new.tag, new.author, new.comment, [*new.changes])


def layer_messages(store: ImageStore, image: Image) -> Iterator[pb.Layer]:
    """The layers of an image, with their unpacked sizes."""
    for layer in image.layers:
        snapshot = store.snapshots.get(layer.chain_id)
        yield pb.Layer(chain_id=layer.chain_id, size_bytes=snapshot.size_bytes if snapshot else 0)


def to_build_request(start: pb.BuildStart, context: Path | CachedContext | None) -> BuildRequest:
    """Convert a build message to a BuildRequest. ``context`` is a tar file or is cached. Raises ImageInputError."""
    return BuildRequest(
        dockerfile=start.dockerfile or None,
        context=context,
        dockerfile_path=start.dockerfile_path or "Dockerfile",
        tags=[*start.tags],
        build_args=dict(start.build_args),
        labels=dict(start.labels),
        target=start.target,
        platform=start.platform,
        use_cache=not start.no_cache,
        pull=start.pull,
        secrets=dict(start.secrets),
        agents={name: Path(path) for name, path in start.agents.items()},
        network=_parse_network(start.network),
        logins={host: to_auth(auth) for host, auth in start.logins.items()},
        contexts=dict(start.contexts),
        hosts=[_parse_host(text) for text in start.hosts],
        shm_bytes=max(start.shm_bytes, 0),
        no_cache_stages=[name.lower() for name in start.no_cache_stages],
        hide_ignored=start.hide_ignored,
        cached_context=start.kept_context,
    )


def _parse_host(text: str) -> tuple[str, str]:
    name, _, address = text.partition("=" if "=" in text else ":")
    with suppress(ValueError):
        if name.split() == [name] and text.isprintable() and "%" not in address:
            return name, str(ip_address(address.removeprefix("[").removesuffix("]")))
    raise ImageInputError(f"invalid host {json.dumps(text)}: use NAME=ADDRESS, such as db=10.0.0.5")


def _parse_network(text: str) -> str:
    if text not in ("", *NETWORKS):
        raise ImageInputError(f'a build\'s network must be one of {", ".join(NETWORKS)}, not "{text}"')
    return text or "default"


def artifact_message(artifact: Artifact) -> pb.Image:
    """Convert an OCI artifact to an Image message."""
    return pb.Image(
        id=artifact.manifest.digest,
        repo_tags=[name for name in artifact.names if "@" not in name],
        repo_digests=[name for name in artifact.names if "@" in name],
        created_s=_seconds(artifact.manifest.annotations.get(_CREATED, "")),
        size_bytes=artifact.size_bytes,
        artifact_type=artifact.manifest.artifact_type,
    )


def referrer_message(descriptor: Descriptor) -> pb.Referrer:
    """Convert an OCI descriptor to a Referrer message."""
    return pb.Referrer(
        digest=descriptor.digest,
        artifact_type=descriptor.artifact_type,
        media_type=descriptor.media_type,
        size_bytes=descriptor.size,
        annotations=descriptor.annotations,
    )


def narrow_names(image: pb.Image, text: str) -> pb.Image | None:
    """Return a copy of the image with only the names that match a reference, or None if no name matches."""
    try:
        reference = parse(text)
    except InvalidReference:
        return None
    exact = reference.tag or reference.digest

    def matches(name: str) -> bool:
        return name == str(reference) if exact else parse(name).name == reference.name

    tags = [*filter(matches, image.repo_tags)]
    digests = [*filter(matches, image.repo_digests)]
    if not tags and not digests:
        return None
    narrowed = pb.Image()
    narrowed.CopyFrom(image)
    narrowed.ClearField("repo_tags")
    narrowed.ClearField("repo_digests")
    narrowed.repo_tags.extend(tags)
    narrowed.repo_digests.extend(digests)
    return narrowed


def history_messages(store: ImageStore, image: Image) -> Iterator[pb.HistoryEntry]:
    """The history, oldest first. Layers without a history entry come last, with only their size."""
    sizes = (layer.size_bytes for layer in layer_messages(store, image))
    for entry in image.config.history:
        yield pb.HistoryEntry(
            created_s=_seconds(entry.created),
            created_by=entry.created_by,
            size_bytes=0 if entry.empty_layer else next(sizes, 0),
            comment=entry.comment,
            empty_layer=entry.empty_layer,
        )
    for size in sizes:
        yield pb.HistoryEntry(size_bytes=size)


def _seconds(created: str) -> int:
    try:
        return int(datetime.fromisoformat(created).timestamp())
    except ValueError:
        return 0


def progress_message(progress: Progress) -> pb.Progress:
    return pb.Progress(
        id=progress.id,
        status=progress.status,
        current_bytes=progress.current_bytes,
        total_bytes=progress.total_bytes,
        text=progress.text,
    )


def auth_of(request: pb.PullRequest | pb.PushRequest | pb.ReferrersRequest | pb.RemoteRequest) -> Auth | None:
    """Return the registry credentials in a request, if any."""
    return to_auth(request.auth) if request.HasField("auth") else None


def to_auth(auth: pb.Auth) -> Auth:
    return Auth(auth.username, auth.password, auth.registry_token, auth.identity_token)
