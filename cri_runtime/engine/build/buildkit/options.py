"""Translates the options of BuildKit's Dockerfile frontend to a request for the runtime's builder.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from hashlib import sha256

from knarr.containers.image_names import base_name
from knarr.cri_runtime.engine.errors import BadRequest, Unsupported
from knarr.formats.units import is_number
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb

IMAGE = "docker-image://"
NO_LLB = "this engine builds Dockerfiles only, not raw LLB: create a builder with 'docker buildx create' for this build"


def check_frontend(frontend: str, options: Mapping[str, str]) -> None:
    """Raises Unsupported unless the request is to build a Dockerfile."""
    if not frontend:
        raise Unsupported(NO_LLB)
    name = options.get("source", "") if frontend == "gateway.v0" else frontend
    name = options.get("build-arg:BUILDKIT_SYNTAX") or name
    if not base_name(name).startswith("dockerfile"):
        raise Unsupported(f'this engine builds Dockerfiles only, and cannot run the frontend "{name}"')
    if call := options.get("requestid", "").removeprefix("frontend."):
        raise Unsupported(f'this engine does not support the method "{call}": omit --call and --check')


def to_build_start(options: Mapping[str, str], inputs: Mapping[str, bk.Definition]) -> pb.BuildStart:
    """Convert BuildKit's frontend options to a build request, without files or secrets.

    Named contexts have the form ``local:NAME``, ``docker-image://NAME`` or a URL. Raises BadRequest, Unsupported.
    """
    if "context" in inputs:
        raise Unsupported(NO_LLB)
    shm_size = options.get("shm-size", "0")
    if not is_number(shm_size):
        raise BadRequest(f'shm-size must be a number of bytes, not "{shm_size}"')
    return pb.BuildStart(
        dockerfile_path=options.get("filename") or "Dockerfile",
        build_args=_with_prefix("build-arg:", options),
        labels=_with_prefix("label:", options),
        target=options.get("target"),
        platform=options.get("platform"),
        no_cache=options.get("no-cache") == "",
        no_cache_stages=_items(options.get("no-cache", "")),
        pull=options.get("image-resolve-mode") == "pull",
        network=options.get("force-network-mode"),
        hosts=_items(options.get("add-hosts", "")),
        shm_bytes=int(shm_size),
        contexts={name: _resolve_context(source, inputs) for name, source in _with_prefix("context:", options).items()},
    )


def definition_of(image_id: str) -> bk.Definition:
    """Return a BuildKit build graph (LLB) that refers to a built image.

    ``buildx bake`` passes the graph to other targets that use the image as a build context.
    """
    source = bk.Operation(source=bk.Operation.Source(identifier=IMAGE + image_id)).SerializeToString()
    digest = f"sha256:{sha256(source).hexdigest()}"
    end = bk.Operation(inputs=[bk.Operation.Input(digest=digest)]).SerializeToString()
    return bk.Definition(operations=[source, end], metadata={digest: bk.Empty()})


def _resolve_context(source: str, inputs: Mapping[str, bk.Definition]) -> str:
    if not source.startswith("input:"):
        return source
    operations = inputs.get(source.removeprefix("input:"), bk.Definition()).operations
    image = bk.Operation.FromString(operations[0]).source.identifier if len(operations) == 2 else ""
    if not image.startswith(IMAGE):
        raise Unsupported(NO_LLB)
    return image


def _with_prefix(prefix: str, options: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix(prefix): value for name, value in options.items() if name.startswith(prefix)}


def _items(text: str) -> list[str]:
    return [item for item in text.split(",") if item]
