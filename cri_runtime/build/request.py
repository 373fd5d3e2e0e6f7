"""The options of a build, and the parts of the runtime that it uses."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from knarr.cri_runtime.build.cache import BuildCache, CacheMounts
from knarr.cri_runtime.build.context_cache import CachedContext
from knarr.cri_runtime.build.runner import OpenShell, Runner
from knarr.cri_runtime.images.client.hosts import Auth
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore

OnError = Callable[[OpenShell], Awaitable[None]]
"""A callback for failed RUN commands. Its argument is a function that opens a shell in the failed container.

The container is removed when the callback returns.
"""

Report = Callable[..., None]
"""A progress callback, called as ``report(step, status, text, **fields)`` with a step such as "2/3".

The status is running, cached, missed, working, output, exited, failed, ended or warning. The text is the instruction
for "running", the reason for "missed", the activity for "working", and the duration in seconds for "ended". Keyword
arguments set other fields of the Progress message in images.proto.
"""


@dataclass(frozen=True)
class BuildRequest:
    """The options of one build."""

    dockerfile: bytes | None
    """The content of the Dockerfile. If None, the file is read from ``dockerfile_path`` in the build context."""
    context: Path | CachedContext | None
    """The build context, as a tar file or a cached context, or None if empty. The build unlocks a cached context."""
    dockerfile_path: str = "Dockerfile"
    tags: Sequence[str] = ()
    build_args: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    target: str = ""
    platform: str = ""
    use_cache: bool = True
    pull: bool = False
    """Check the registry for newer base images even if the store has them."""
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """The secrets that are available to ``RUN --mount=type=secret``, by ID."""
    agents: Mapping[str, Path] = field(default_factory=dict)
    """Sockets of ssh agents for ``RUN --mount=type=ssh``, by id."""
    network: str = "default"
    """The default network mode for RUN: ``default``, ``none`` or ``host``.

    ``RUN --network=host`` is allowed only if this field is ``host``.
    """
    on_error: OnError | None = None
    logins: Mapping[str, Auth] = field(default_factory=dict, repr=False)
    """Credentials for pulling base images, by registry (``quay.io``) or repository prefix (``quay.io/team``)."""
    contexts: Mapping[str, str] = field(default_factory=dict)
    """Maps the lower-case names of additional build contexts to images. These names override stage and image names."""
    hosts: Sequence[tuple[str, str]] = ()
    """Extra (name, address) entries to add to /etc/hosts for RUN commands."""
    shm_bytes: int = 0
    """The size of /dev/shm for RUN commands, or 0 for the default size."""
    no_cache_stages: Sequence[str] = ()
    """The lower-case names of the stages to build without the cache."""
    hide_ignored: bool = False
    """Remove the Dockerfile and .dockerignore from the context if .dockerignore excludes them."""
    cached_context: str = ""
    """The name of a build context that the container engine has cached. If set, it replaces ``context``."""


@dataclass(frozen=True)
class Download:
    """A downloaded file, stored as a blob."""

    name: str
    digest: Digest
    mtime_s: int
    """The modification time reported by the server, or 0 if the server reported none."""


@dataclass(frozen=True)
class BuildServices:
    """The parts of the runtime that a build uses."""

    store: ImageStore
    cache: BuildCache
    runner: Runner | None
    """The runner for RUN instructions, or None if RUN is not supported."""
    base: Callable[[str, Platform, bool], Awaitable[Image]]
    """A function ``(reference, platform, always_pull)`` that returns a base image, pulling it if necessary."""
    download: Callable[[str, str], Awaitable[Download]]
    """Downloads a URL, and checks the digest of its content unless the given digest is empty."""
    cache_mounts: CacheMounts
    cached_context: CachedContext | None = None
    """The build's context, if it is kept between builds."""
