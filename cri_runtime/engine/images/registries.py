"""Registry operations: pull, push, login and manifest lookup, with Docker's progress messages."""

import base64
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace

from knarr.containers.docker_responses import JsonMessage
from knarr.containers.image_names import DOCKER_HUB, HUB_LOGIN_KEY, HUB_SESSION_KEYS, decode_auth, login_host
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EngineError, NotFound, Unauthorized
from knarr.cri_runtime.engine.images.names import find, inspect, reference_of
from knarr.cri_runtime.engine.images.progress import layer_line
from knarr.cri_runtime.engine.model.request_types import AuthConfig
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.images.docker_format import repository
from knarr.cri_runtime.images.oci.reference import Reference
from knarr.formats import go_json
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed

_LOGIN = go_json.schema_of(AuthConfig)
_PULLING = {
    "downloading": "Downloading",
    "exists": "Already exists",
    "done": "Download complete",
    "unpacking": "Extracting",
    "unpacked": "Pull complete",
}
_PUSHING = {"pushing": "Pushing", "exists": "Layer already exists", "mounted": "Mounted", "done": "Pushed"}


def decode_auth_header(header: str) -> dict[str, object]:
    """Decode ``X-Registry-Auth`` or ``X-Registry-Config``. As in Docker, an invalid header counts as empty."""
    with suppress(ValueError):
        document = go_json.loads(base64.urlsafe_b64decode(header + "=="))
        return document if isinstance(document, dict) else {}
    return {}


def login_of(config: Mapping[str, object]) -> pb.Auth | None:
    """Extract the credentials from a Docker AuthConfig, or return None if there are no credentials."""
    fields = {name: value for name, value in go_json.normalize(config, _LOGIN).items() if isinstance(value, str)}
    if not fields.get("username"):
        with suppress(ValueError):
            username, password = decode_auth(fields.get("auth", ""))
            fields |= {"username": username, "password": password} if password else {}
    login = pb.Auth(
        username=fields.get("username"),
        password=fields.get("password"),
        registry_token=fields.get("registrytoken"),
        identity_token=fields.get("identitytoken"),
    )
    return login if login.username or login.registry_token or login.identity_token else None


def logins_of(configs: Mapping[str, object]) -> dict[str, pb.Auth]:
    """Convert Docker's AuthConfigs, keyed by server address, to credentials keyed by registry.

    If a registry has several entries, Docker Hub's standard address or else the shortest address wins.
    """
    logins: dict[str, pb.Auth] = {}
    for address in sorted(configs, key=lambda address: (address != HUB_LOGIN_KEY, len(address))):
        # Docker Hub's browser login stores its OAuth tokens as two more entries, which are not registry credentials.
        is_token = address in HUB_SESSION_KEYS
        if not is_token and isinstance(config := configs[address], dict) and (login := login_of(config)):
            logins.setdefault(registry_of(address), login)
    return logins


def registry_of(address: str) -> str:
    """Convert a login's server address, which may be a URL, to the registry host used in image names."""
    host = address.rpartition("://")[2].partition("/")[0]
    return login_host(host or DOCKER_HUB)


async def check_login(engine: Engine, address: str, login: pb.Auth | None) -> None:
    """Verify credentials with a registry. Raises Unauthorized if they are rejected, and CallFailed on other errors."""
    try:
        await engine.images.CheckLogin(pb.CheckLoginRequest(registry=registry_of(address), auth=login))
    except CallFailed as err:
        if err.code != "PERMISSION_DENIED":
            raise
        raise Unauthorized(f"unauthorized: {err.details}") from None


@contextmanager
def _registry_errors(reference: Reference) -> Iterator[None]:
    """Convert a registry's errors to Docker's messages, which clients match on."""
    try:
        yield
    except CallFailed as err:
        if err.code == "PERMISSION_DENIED":
            raise NotFound(
                f"pull access denied for {repository(reference.name)}, repository does not exist or may require "
                f"'docker login': denied: {err.details}"
            ) from None
        if err.code == "NOT_FOUND":
            raise NotFound(f"manifest for {reference.familiar} not found: manifest unknown: {err.details}") from None
        raise


async def distribution(engine: Engine, reference: Reference, login: pb.Auth | None) -> JsonObject:
    """Fetch an image's manifest descriptor and platforms from its registry. Raises NotFound, CallFailed."""
    with _registry_errors(reference):
        response = await engine.images.Resolve(pb.RemoteRequest(image=str(reference), auth=login))
    keys = ("os", "architecture", "variant")
    return {
        "Descriptor": {"mediaType": response.media_type, "digest": response.digest, "size": response.size_bytes},
        "Platforms": [dict(zip(keys, platform.split("/"), strict=False)) for platform in response.platforms],
    }


async def pull(
    engine: Engine, reference: Reference, platform: str, login: pb.Auth | None
) -> AsyncIterator[JsonMessage]:
    """Pull an image, or all tags of a repository if ``reference`` has no tag or digest. Raises NotFound, CallFailed."""
    is_new = False
    with _registry_errors(reference):
        references = [reference]
        if not reference.tag and not reference.digest:
            tags = (await engine.images.ListTags(pb.RemoteRequest(image=reference.name, auth=login))).tags
            references = [replace(reference, tag=tag) for tag in tags]
        for target in references:
            before = ""
            with suppress(NotFound):
                before = (await find(engine, str(target))).id
            async for line in _pull_one(engine, target, platform, login):
                yield line
            after = await inspect(engine, str(target))
            is_new = is_new or after.image.id != before
            yield {"status": f"Digest: {after.target_digest}"}
            attributes = {**after.image.labels, "name": repository(target.name)}
            engine.events.publish("image", "pull", target.familiar, attributes)
    yield {
        "status": f"Status: {'Downloaded newer image' if is_new else 'Image is up to date'} for {reference.familiar}"
    }


async def _pull_one(
    engine: Engine, reference: Reference, platform: str, login: pb.Auth | None
) -> AsyncIterator[JsonMessage]:
    """Pull one image, and yield its progress messages.

    The first message is delayed until the registry responds, so that an error can still set the HTTP status.
    """
    heading: list[JsonMessage] = [{"status": f"Pulling from {reference.path}", "id": reference.selector}]
    statuses: dict[str, str] = {}
    async for progress in engine.images.Pull(pb.PullRequest(image=str(reference), platform=platform, auth=login)):
        if progress.status == "waiting":
            yield {"status": progress.text}
            continue
        if heading:
            yield heading.pop()
        if progress.status == "exists" and progress.id in statuses:  # another pull has just downloaded the layer
            continue
        if progress.id and progress.status in _PULLING:
            if progress.status != "exists":
                if progress.id not in statuses:
                    yield layer_line(progress.id, "Pulling fs layer")
                statuses[progress.id] = progress.status
            yield layer_line(progress.id, _PULLING[progress.status], progress)
    for digest, status in statuses.items():
        if status != "unpacked":  # the store had unpacked this layer already, from a blob with another compression
            yield layer_line(digest, "Pull complete")


async def push(engine: Engine, reference: Reference, login: pb.Auth | None) -> AsyncIterator[JsonMessage]:
    """Push an image, or all tags of a repository if ``reference`` has no tag. Raises EngineError, CallFailed."""
    yield {"status": f"The push refers to repository [{reference.name}]"}
    images = (await engine.images.List(pb.ListRequest(reference=str(reference)))).images
    names = sorted((name, image.id) for image in images for name in image.repo_tags if not image.artifact_type)
    if not names:
        raise NotFound(f"An image does not exist locally with the tag: {reference.familiar}")
    for name, image_id in names:
        target = reference_of(name)
        digest = ""
        try:
            async for progress in engine.images.Push(pb.PushRequest(image=name, auth=login)):
                digest = progress.result or digest
                if progress.status == "waiting":
                    yield {"status": progress.text}
                elif progress.id not in ("", image_id) and progress.status in _PUSHING:  # Docker shows only layers
                    yield layer_line(progress.id, _PUSHING[progress.status], progress)
        except CallFailed as err:
            if err.code != "PERMISSION_DENIED":
                raise
            raise EngineError(f"denied: {err.details}") from None
        pushed = await inspect(engine, f"{target.name}@{digest}")
        yield {"status": f"{target.tag}: digest: {digest} size: {pushed.target_size_bytes}"}
        yield {"progressDetail": {}, "aux": {"Tag": target.tag, "Digest": digest, "Size": pushed.target_size_bytes}}
        engine.events.publish("image", "push", target.familiar, {**pushed.image.labels, "name": repository(name)})
