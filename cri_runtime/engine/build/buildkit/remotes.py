"""Let a BuildKit client read a file from a URL or git repository.

buildx needs this for ``-f URL``, and to look for a policy file in a remote context. It is the only kind of low-level
build graph (LLB) that the engine supports.
"""

from contextlib import ExitStack

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.build import builder
from knarr.cri_runtime.engine.build.buildkit import filesync
from knarr.cri_runtime.engine.build.buildkit.options import NO_LLB
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import NotFound, Unsupported
from knarr.protos.buildkit import buildkit_pb2 as bk

CAPABILITIES = (
    *("constraints", "platform", "meta.description", "meta.exportcache", "file.base", "source.http", "source.git"),
    *("source.git.fullurl", "source.git.httpauth", "source.git.subdir", "source.git.keepgitdir"),
    *("source.git.knownsshhosts", "source.git.mountsshsock", "source.git.checksum"),
)
"""The BuildKit capabilities that the engine must advertise before a client will request remote files."""


class Remote:
    """The files of a URL or a repository."""

    def __init__(self, definition: bk.Definition) -> None:
        """Extract the URL from a BuildKit build graph. Raises Unsupported if the graph is not a simple fetch."""
        operations = [bk.Operation.FromString(data) for data in definition.operations[:-1]]  # the last names the result
        source = operations[0].source if operations else bk.Operation.Source()
        address, _, fragment = source.identifier.partition("#")
        is_http = address.startswith(("http://", "https://"))
        is_unpacked = is_http and len(operations) == 2 and operations[1].HasField("file")
        if not (is_unpacked or (len(operations) == 1 and (is_http or address.startswith("git://")))):
            raise Unsupported(NO_LLB)
        self._url = source.identifier if is_http else f"{source.attributes.get('git.fullurl', address)}#{fragment}"
        self._name = source.attributes.get("http.filename")
        """The file name under which the client can read a download that is not an archive."""
        self._contents: dict[str, bytes | None] = {}

    async def read(self, engine: Engine, path: str) -> bytes:
        """The content of a file. Raises NotFound, BuildError, OSError."""
        if path not in self._contents:
            with ExitStack() as stack:
                file = await builder.fetch(engine, stack, self._url)
                if (content := builder.maybe_dockerfile(file)) is not None:
                    self._contents[path] = content if path.lstrip("/") == self._name else None
                else:
                    plain = builder.new_spool(engine, stack)
                    await in_thread(filesync.decompress, file, plain)
                    [self._contents[path]] = await in_thread(filesync.read, plain, path)
        if (content := self._contents[path]) is None:
            raise NotFound(f"open {path}: no such file or directory")
        return content
