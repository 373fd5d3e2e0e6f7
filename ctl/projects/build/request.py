"""The request for a build, which ``ctl image build``, Compose and ``ctl dev`` all create."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from knarr.ctl.projects.build.output import Output


@dataclass(frozen=True)
class Build:
    """What to build, and what to do with the image. Most fields correspond to flags of ``ctl image build``."""

    context: str = "."
    """A directory, an archive, a URL, or "-" for stdin."""
    dockerfile: str | None = None
    """The path of the Dockerfile, "-" for stdin, or None for the one in the context."""
    dockerfile_inline: bytes = b""
    """The text of a Dockerfile to use instead of reading one from disk."""
    keeps_context: bool = True
    """Whether the node caches the context directory, so that the next build uploads only the changes."""
    contexts: Mapping[str, str] = field(default_factory=dict)
    """The directory, URL or image of each additional build context, by name."""
    tags: tuple[str, ...] = ()
    build_args: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    agents: Mapping[str, str] = field(default_factory=dict)
    """The socket of each SSH agent, by ID."""
    target: str = ""
    platforms: Sequence[str] = ()
    network: str = "default"
    hosts: Sequence[str] = ()
    shm_bytes: int = 0
    no_cache: bool = False
    no_cache_stages: Sequence[str] = ()
    pull: bool = False
    shell_on_error: bool = False
    outputs: Sequence[Output] = ()
    iidfile: Path | None = None
    metadata_file: Path | None = None
    push: bool = False
    style: str | None = None
    """The value of ``--progress``."""
    explain: bool = False
    quiet: bool = False
