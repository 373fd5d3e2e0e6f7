"""A blocking client of the Docker Engine API.

It avoids ``http.client`` and ``socket``, which take longer to load than most requests take. Each request has a
connection of its own, so threads and signal handlers may share a client.
"""

import _socket
import json
import os
lazy import socket
lazy from urllib.parse import urlsplit

from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_contexts import warn_about_ignored_settings
from knarr.ctl.lib.errors import CtlError, unreachable
from knarr.formats.http_head import parse_response_head
lazy from knarr.ctl.client.engine.activation import ensure_engine

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
    from typing import Any

    from knarr.containers.docker_responses import (
        Change,
        ContainerDetails,
        ContainerSummary,
        Created,
        DiskUsage,
        ExecDetails,
        Exit,
        ImageDetails,
        Info,
        Network,
        Processes,
        PruneReport,
        Resource,
        Stats,
        Volume,
    )
    from knarr.ctl.client.context import Context

API_VERSION = "1.45"
CHUNK_BYTES = 1 << 16
URL_SAFE = frozenset(b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~/:@")
"""The bytes that need no percent-encoding in a URL."""
BIND_RECURSIVE: dict[str, dict[str, bool]] = {
    "enabled": {},
    "disabled": {"NonRecursive": True},
    "writable": {"ReadOnlyNonRecursive": True},
    "readonly": {"ReadOnlyForceRecursive": True},
}
"""The BindOptions for each value of ``bind-recursive``."""


def connect(context: Context, is_listing: bool = False) -> Client:
    """Return a client for the selected Docker engine, starting the runtime and the engine if necessary."""
    warn_about_ignored_settings(context.engine_socket)
    if path := context.listening_engine_socket():
        return Client(path)
    endpoint = context.ensure_runtime(is_listing)
    return Client(os.fspath(ensure_engine(context.layout, endpoint)))


def path_of(container: str) -> str:
    """The API path for a container name or ID. Raises DaemonError for a name that would address another resource."""
    if not (plain := container.removeprefix("/")) or "/" in plain:
        raise DaemonError(f"No such container: {container}", status=404)
    return f"/containers/{plain}"


class Client:
    """A Docker Engine API client. Methods raise DaemonError for error responses, and CtlError for connection errors.

    Paths omit the API version. Keyword arguments become query parameters. None and "" are omitted, a list repeats its
    key, and a dict is sent as JSON, as in ``filters={"label": ["a=b"]}``.
    """

    def __init__(self, path: str) -> None:
        self.path = path

    def get(self, path: str, /, **query: object) -> Any:
        """Send a GET request and return the decoded JSON response."""
        return self.open("GET", path, **query).json()

    def list_containers(self, **query: object) -> list[ContainerSummary]:
        """The containers that ``query`` selects."""
        containers: list[ContainerSummary] = self.get("/containers/json", **query)
        return containers

    def inspect_container(self, path: str) -> ContainerDetails:
        """Return the details of the container at the API path ``/containers/NAME``."""
        container: ContainerDetails = self.get(f"{path}/json")
        return container

    def list_changes(self, path: str) -> list[Change]:
        """The changed files of the container at ``path``."""
        changes: list[Change] = self.get(f"{path}/changes") or []
        return changes

    def list_processes(self, path: str, **query: object) -> Processes:
        """The process table of the container at ``path``."""
        processes: Processes = self.get(f"{path}/top", **query)
        return processes

    def inspect_exec(self, path: str) -> ExecDetails:
        """The exec instance at ``path``."""
        details: ExecDetails = self.get(f"{path}/json")
        return details

    def inspect_image(self, name: str) -> ImageDetails:
        """The image with this name or ID."""
        image: ImageDetails = self.get(f"/images/{name}/json")
        return image

    def inspect_resource(self, path: str) -> Resource:
        """The network or volume at ``path``."""
        resource: Resource = self.get(path)
        return resource

    def list_networks(self, **query: object) -> list[Network]:
        """The networks that ``query`` selects."""
        networks: list[Network] = self.get("/networks", **query)
        return networks

    def list_volumes(self, **query: object) -> list[Volume]:
        """The volumes that ``query`` selects."""
        volumes: list[Volume] = self.get("/volumes", **query)["Volumes"] or []
        return volumes

    def info(self) -> Info:
        """The properties of the engine and its host."""
        info: Info = self.get("/info")
        return info

    def stats(self, path: str) -> Stats:
        """One sample of the resource usage of the container at ``path``."""
        stats: Stats = self.get(f"{path}/stats", **{"stream": False, "one-shot": True})
        return stats

    def disk_usage(self) -> DiskUsage:
        """All images, containers, volumes and cached build steps, with their sizes."""
        usage: DiskUsage = self.get("/system/df")
        return usage

    def create(self, path: str, body: Mapping[str, object] | None = None, /, **query: object) -> Created:
        """Send a POST request that creates an object, and return the response."""
        created: Created = self.post(path, body, **query)
        return created

    def wait(self, path: str) -> int:
        """Wait until the container at ``path`` is not running, and return its exit code."""
        result: Exit = self.post(f"{path}/wait")
        return result["StatusCode"]

    def prune(self, kind: str, **query: object) -> PruneReport:
        """Remove the unused objects of a kind, such as ``volumes``."""
        report: PruneReport = self.post(f"/{kind}/prune", **query)
        return report

    def post(self, path: str, body: Any = None, /, **query: object) -> Any:
        """Send a POST request and return the decoded JSON response, or None if the body is empty."""
        return self.open("POST", path, body, **query).json()

    def delete(self, path: str, /, **query: object) -> object:
        """Send a DELETE request and return the decoded JSON response, or None if the body is empty."""
        return self.open("DELETE", path, **query).json()

    def upgrade(self, path: str, body: Any = None, /, **query: object) -> Response:
        """Send a POST request that upgrades the connection to a raw stream. Write stdin to ``Response.socket``."""
        return self.open("POST", path, body, {"Connection": "Upgrade", "Upgrade": "tcp"}, **query)

    def open(
        self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None, /, **query: object
    ) -> Response:
        """Send a request, and return when the response headers have arrived. ``body`` is a dict, which is sent as
        JSON, or an iterable of bytes, which is sent as a tar archive."""
        fields = {"Host": "knarr", "Connection": "close"}
        pieces: Iterable[bytes] = ()
        if isinstance(body, dict):
            pieces = [data := json.dumps(body).encode()]
            fields |= {"Content-Type": "application/json", "Content-Length": str(len(data))}
        elif body is not None:
            pieces = _encode_chunks(body)
            fields |= {"Content-Type": "application/x-tar", "Transfer-Encoding": "chunked"}
        lines = [f"{method} /v{API_VERSION}{_quote(path)}{_query(query)} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in {**fields, **(headers or {})}.items()]
        response = Response(self._connect())
        try:
            response.exchange("\r\n".join([*lines, "", ""]).encode(), pieces)
        except BaseException:
            response.close()
            raise
        return response

    def _connect(self) -> _socket.socket:
        try:
            return open_connection(self.path)
        except OSError as err:
            raise CtlError(
                unreachable(self.path if "://" in self.path else f"unix://{self.path}", err.strerror)
            ) from err


def open_connection(address: str) -> _socket.socket:
    """Connect to the path of a Unix socket, or to ``tcp://HOST[:PORT]``. Raises OSError, ValueError."""
    if address.startswith("tcp://"):
        url = urlsplit(address)
        return socket.create_connection((url.hostname or "localhost", url.port or 2375))
    connection = _socket.socket(_socket.AF_UNIX)
    try:
        connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection


class Response:
    """An HTTP response. The connection is closed when the body has been read, or when a ``with`` block exits."""

    def __init__(self, connection: _socket.socket) -> None:
        self.socket = connection
        self._file = open(connection.fileno(), "rb", closefd=False)  # noqa: SIM115
        self.status = 0
        self.headers: dict[str, str] = {}
        """The response headers, with lowercase names."""
        self._has_body = True

    def __enter__(self) -> Response:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._file.close()
        self.socket.close()

    def exchange(self, head: bytes, pieces: Iterable[bytes]) -> None:
        """Send a request and read the response headers. Raises DaemonError for a status of 400 or above."""
        try:
            self.socket.sendall(head)
            for piece in pieces:
                self.socket.sendall(piece)
        except ConnectionError:
            pass  # the engine rejected the request before the end of the body; its response has the reason
        try:
            self.status, _, self.headers = parse_response_head("\r\n".join(iter(self._read_line, "")))
        except ValueError as err:
            raise CtlError(f"the response is not HTTP ({err}): check that the socket is a container engine's") from err
        self._has_body = self.status not in (204, 304) and not head.startswith(b"HEAD ")
        if self.status >= 400:
            text = self.read().decode(errors="replace").strip()
            is_json = text and "json" in self.headers.get("content-type", "")
            raise DaemonError(json.loads(text)["message"] if is_json else text, status=self.status)

    def chunks(self) -> Iterator[bytes]:
        """Yield the body as it arrives. Raises CtlError if it is truncated."""
        with self:
            if not self._has_body:
                return
            if self.headers.get("transfer-encoding") == "chunked" and self.status != 101:
                while size := int(self._read_line().partition(";")[0], 16):
                    yield from self._read_exactly(size)
                    self._read_line()
            elif "content-length" in self.headers and self.status != 101:
                yield from self._read_exactly(int(self.headers["content-length"]))
            else:
                while data := self._read_some(CHUNK_BYTES):
                    yield data

    def read(self) -> bytes:
        """Read the whole response body."""
        return b"".join(self.chunks())

    def json(self) -> Any:
        """Decode the body as JSON, or return None if it is empty."""
        return json.loads(self.read() or b"null")

    def lines(self) -> Iterator[Any]:
        """Yield the messages of a JSON Lines stream. Raises DaemonError if a message reports an error."""
        rest = b""
        for data in self.chunks():
            *complete, rest = (rest + data).split(b"\n")
            for document in (json.loads(line) for line in complete if line.strip()):
                if "errorDetail" in document:
                    raise DaemonError(document["errorDetail"].get("message") or document.get("error", ""))
                yield document

    def frames(self, tty: bool = False) -> Iterator[tuple[int, bytes]]:
        """Yield a program's output as (stream, data), where 1 is stdout and 2 is stderr. A TTY has only stdout.

        Each frame is ``stream u8 | 0 0 0 | size u32, big-endian | payload[size]``. Stream 3 carries an error message
        from the engine, which is raised as DaemonError.
        """
        if tty:
            yield from ((1, data) for data in self.chunks())
            return
        buffer = bytearray()
        for data in self.chunks():
            buffer += data
            while len(buffer) >= (end := 8 + int.from_bytes(buffer[4:8], "big")):
                if buffer[0] == 3:
                    raise DaemonError(buffer[8:end].decode(errors="replace").strip())
                yield buffer[0] or 1, bytes(buffer[8:end])
                del buffer[:end]

    def _read_line(self) -> str:
        try:
            line = self._file.readline()
        except ConnectionError:
            line = b""
        if not line:
            raise _connection_closed()
        return line.decode("latin-1").strip()

    def _read_some(self, size: int) -> bytes:
        try:
            return self._file.read1(size)
        except ConnectionError:  # the engine has closed the connection with input unread
            return b""

    def _read_exactly(self, size: int) -> Iterator[bytes]:
        while size:
            if not (data := self._read_some(min(size, CHUNK_BYTES))):
                raise _connection_closed()
            size -= len(data)
            yield data


def _connection_closed() -> CtlError:
    return CtlError("the engine closed the connection: check with 'ctl status' that the node runtime is running")


def _encode_chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    yield from (b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces if piece)
    yield b"0\r\n\r\n"


def _query(query: Mapping[str, Any]) -> str:
    pairs = [
        f"{name}={_quote(item if isinstance(item, str) else json.dumps(item))}"
        for name, value in query.items()
        for item in (value if isinstance(value, list | tuple) else [value])
        if item not in (None, "", {})
    ]
    return f"?{'&'.join(pairs)}" if pairs else ""


def _quote(text: str) -> str:
    return "".join(chr(byte) if byte in URL_SAFE else f"%{byte:02X}" for byte in os.fsencode(text))
