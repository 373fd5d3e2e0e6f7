"""A repository that requires authentication: the password reaches only its server."""

import base64
import contextlib
import os
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.git import clone, parse_repository

PASSWORD = "hunter2"
LOGIN = "Basic " + base64.b64encode(f"me:{PASSWORD}".encode()).decode()


class Backend(BaseHTTPRequestHandler):
    """git's HTTP backend behind basic authentication. ``seen``: the command lines of all processes during requests."""

    root: Path
    seen: list[bytes]
    elsewhere: str = ""
    """The server to which everything is redirected. ``strangers``: the credentials that it received."""
    strangers: list[str | None]

    def _respond(self) -> None:
        if self.elsewhere and self.headers["Host"] != self.elsewhere:
            self.send_response(302)
            self.send_header("Location", f"http://{self.elsewhere}{self.path}")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        if self.elsewhere:
            type(self).strangers.append(self.headers.get("Authorization"))
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                type(self).seen.append(path.read_bytes())
        if not self.elsewhere and self.headers.get("Authorization") != LOGIN:
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        url = urlsplit(self.path)
        length = int(self.headers.get("Content-Length") or 0)
        variables = {
            "GIT_PROJECT_ROOT": str(self.root),
            "GIT_HTTP_EXPORT_ALL": "1",
            "PATH_INFO": url.path,
            "QUERY_STRING": url.query,
            "REQUEST_METHOD": self.command,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "CONTENT_LENGTH": str(length),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "PATH": os.environ["PATH"],
        }
        command = ["git", "-c", "safe.directory=*", "http-backend"]
        result = subprocess.run(command, env=variables, input=self.rfile.read(length), capture_output=True, check=True)
        head, _, body = result.stdout.partition(b"\r\n\r\n")
        self.send_response(200)
        for line in head.decode().splitlines():
            self.send_header(*line.split(": ", 1))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = _respond

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    work = tmp_path / "served" / "x.git"
    work.mkdir(parents=True)
    (work / "a").write_text("content")
    identity = ["-c", "user.name=a", "-c", "user.email=a@b"]
    for args in (["init", "-q"], ["add", "a"], [*identity, "commit", "-q", "-m", "first"]):
        subprocess.run(["git", *args], cwd=work, check=True)
    Backend.root = work.parent
    Backend.seen = []
    Backend.elsewhere = ""
    Backend.strangers = []
    http = ThreadingHTTPServer(("127.0.0.1", 0), Backend)
    thread = threading.Thread(target=http.serve_forever)
    thread.start()
    yield f"127.0.0.1:{http.server_port}"
    http.shutdown()
    thread.join()
    http.server_close()


async def test_the_password_appears_in_no_command_line_or_git_directory(server: str, tmp_path: Path) -> None:
    repository = parse_repository(f"http://me:{PASSWORD}@{server}/x.git?keep-git-dir=1")
    assert repository is not None
    (target := tmp_path / "clone").mkdir()
    await clone(repository, target)
    assert (target / "a").read_text() == "content"
    assert any(b"remote-http" in line for line in Backend.seen)
    assert not [line for line in Backend.seen if PASSWORD.encode() in line]
    stored = b"".join(path.read_bytes() for path in (target / ".git").rglob("*") if path.is_file())
    assert server.encode() in stored and PASSWORD.encode() not in stored and LOGIN[6:].encode() not in stored


async def test_a_refusal_does_not_quote_the_password(server: str, tmp_path: Path) -> None:
    repository = parse_repository(f"http://other:{PASSWORD}@{server}/x.git")
    assert repository is not None
    with pytest.raises(BuildError, match="git fetch") as failure:
        await clone(repository, tmp_path)
    assert PASSWORD not in str(failure.value)


async def test_a_redirect_target_does_not_get_the_password(server: str, tmp_path: Path) -> None:
    Backend.elsewhere = server.replace("127.0.0.1", "localhost")
    repository = parse_repository(f"http://me:{PASSWORD}@{server}/x.git")
    assert repository is not None
    (target := tmp_path / "clone").mkdir()
    await clone(repository, target)
    assert (target / "a").read_text() == "content"
    assert len(Backend.strangers) > 1 and set(Backend.strangers) == {None}
