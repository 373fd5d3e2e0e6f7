"""Remote build contexts, from an in-process server."""

import gzip
import http.server
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from knarr.cri_runtime.build.context.remote import download, is_repository, is_url, resolve_subdirectory
from knarr.cri_runtime.build.errors import BuildError
from knarr.ctl.client.images.client import pb
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.sources import open_source


@pytest.mark.parametrize(
    ("context", "repository", "url"),
    [
        ("https://github.com/x/y.git", True, False),
        ("https://github.com/x/y.git#v1:docs", True, False),
        ("github.com/x/y", True, False),
        ("git@host:x/y.git", True, False),
        ("ssh://git@host/x", True, False),
        ("https://host/context.tar.gz", False, True),
        ("http://host/Dockerfile", False, True),
        ("dir/x.git", False, False),
        (".", False, False),
        ("-", False, False),
    ],
)
def test_a_context_is_recognized_as_repository_or_url(context: str, repository: bool, url: bool) -> None:
    assert (is_repository(context), is_url(context)) == (repository, url)


class Site(http.server.BaseHTTPRequestHandler):
    """Serves a Dockerfile, plain or compressed."""

    def do_GET(self) -> None:
        """Respond according to the path."""
        packed = self.path == "/packed"
        refused = self.path == "/locked" and self.headers["Authorization"] != "Basic bWU6aHVudGVyMg=="
        self.send_response(404 if self.path == "/none" else 401 if refused else 200)
        if packed:
            self.send_header("Content-Encoding", "gzip")
        self.end_headers()
        self.wfile.write(gzip.compress(b"FROM x") if packed else b"FROM x")

    def log_message(self, format: str, *args: object) -> None:
        """Suppress logging."""


@pytest.fixture
def site() -> Iterator[str]:
    """The server's URL."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Site) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("path", ["plain", "packed"])
def test_a_url_may_be_a_dockerfile(site: str, path: str) -> None:
    start = pb.BuildStart()
    with ExitStack() as opened:
        assert list(open_source(Build(f"{site}/{path}"), start, opened)) == []
    assert start.dockerfile == b"FROM x"


def test_a_url_may_have_credentials_and_errors_omit_them(site: str) -> None:
    with ExitStack() as opened:
        assert download(f"{site}/locked".replace("//", "//me:hunter2@"), opened).read() == b"FROM x"
        with pytest.raises(BuildError, match="the server returned 401") as failure:
            download(f"{site}/locked".replace("//", "//me:hunter3@"), opened)
    assert "hunter3" not in str(failure.value)


def test_a_failed_download_is_reported(site: str) -> None:
    with ExitStack() as opened, pytest.raises(BuildError, match="/none: the server returned 404"):
        download(f"{site}/none", opened)


def test_no_link_leads_out_of_a_repository(tmp_path: Path) -> None:
    (tmp_path / "r/in").mkdir(parents=True)
    (tmp_path / "r/out").symlink_to(tmp_path)
    assert resolve_subdirectory(tmp_path / "r", "in") == (tmp_path / "r/in").resolve()
    with pytest.raises(BuildError, match='no directory "out"'):
        resolve_subdirectory(tmp_path / "r", "out")
