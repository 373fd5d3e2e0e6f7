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
"""Called with a function that opens a shell in the container of a failed command, which is removed on return."""

Report = Callable[..., None]
"""Called with a step ("2/3"), a status and a text for users. The status is running (the text is the instruction),
cached, missed (the reason), output, exited, failed, ended (the seconds it took), or warning. Keywords are
the further fields of Progress in images.proto."""


@dataclass(frozen=True)
class BuildRequest:
    """The options of one build."""

    dockerfile: bytes | None
    """The Dockerfile's text; None: read it from the context at ``dockerfile_path``."""
    context: Path | None
    """A tar file; None: an empty context."""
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
    """For ``RUN --mount=type=secret``, by id."""
    agents: Mapping[str, Path] = field(default_factory=dict)
    """Sockets of ssh agents for ``RUN --mount=type=ssh``, by id."""
    network: str = "default"
    """Network of each RUN without ``--network``: ``default``, ``none`` or ``host``. Only ``host`` permits
    ``RUN --network=host``."""
    on_error: OnError | None = None
    logins: Mapping[str, Auth] = field(default_factory=dict, repr=False)
    """For base images, by registry (``quay.io``) or a part of its repositories (``quay.io/team``)."""
    contexts: Mapping[str, str] = field(default_factory=dict)
    """Named contexts: images by lower-case name. In the Dockerfile these names override stages and images."""
    hosts: Sequence[tuple[str, str]] = ()
    """Extra names and addresses for /etc/hosts of RUN."""
    shm_bytes: int = 0
    """The size of /dev/shm of RUN; 0: that of a pod."""
    no_cache_stages: Sequence[str] = ()
    """The stages, by lower-case name, for which ``use_cache`` is false."""
    hide_ignored: bool = False
    """Remove the Dockerfile and .dockerignore from the context if .dockerignore excludes them."""
    cached_context: str = ""
    """The name of a kept context, which replaces ``context``."""


@dataclass(frozen=True)
class Download:
    """A downloaded file, stored as a blob."""

    name: str
    digest: Digest
    mtime_s: int
    """The modification time that the server reports; 0 if it does not."""


@dataclass(frozen=True)
class BuildServices:
    """The parts of the runtime that a build uses."""

    store: ImageStore
    cache: BuildCache
    runner: Runner | None
    """Runs the commands of RUN; None: RUN is not supported."""
    base: Callable[[str, Platform, bool], Awaitable[Image]]
    """Returns the image of a name, from the store or else from its registry. True: try the registry first."""
    download: Callable[[str, str], Awaitable[Download]]
    """Downloads a URL, and checks the digest of its content unless the given digest is empty."""
    cache_mounts: CacheMounts
    cached_context: CachedContext | None = None
    """The build's context, if it is kept between builds."""
