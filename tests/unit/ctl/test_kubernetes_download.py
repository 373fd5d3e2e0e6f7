"""The value of ``--kubernetes``: a directory that is checked, or a version that is downloaded from a local mirror."""

import hashlib
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from support.reservations import free_port

from knarr import TemporaryCluster
from knarr.control.kubelet.node.nodestatus import MINOR
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.binaries import NEWEST_TESTED, PROGRAMS
from knarr.ctl.local.upstream.download import MIRROR_VARIABLE, programs_to_download, resolve_binaries, resolve_programs
from knarr.ctl.testkit.snapshots.metadata import Snapshot, write_metadata
from knarr.linux.architecture import architecture

pytestmark = pytest.mark.slow

RELEASE = f"/release/v1.33.2/bin/linux/{architecture()}"
SCHEDULER = f"{RELEASE}/kube-scheduler"


def program(version: str) -> bytes:
    return f"#!/bin/sh\necho Kubernetes {version}\n".encode()


class Mirror(ThreadingHTTPServer):
    """A release site with Kubernetes 1.33.2. It also acts as a proxy for itself."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.requests = []
        self.truncated = ""
        self.files = {"/release/stable-1.33.txt": b"\xef\xbb\xbfv1.33.2\r\n"}
        self.publish("v1.33.2", program("v1.33.2"))

    def publish(self, tag: str, content: bytes) -> None:
        for path in (f"{RELEASE.replace('v1.33.2', tag)}/{name}" for name in PROGRAMS):
            self.files |= {path: content, f"{path}.sha256": hashlib.sha256(content).hexdigest().encode()}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        if (content := self.server.files.get(urlsplit(self.path).path)) is None:
            return self.send_error(404)
        self.send_response(200)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[:5] if self.path == self.server.truncated else content)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(autouse=True)
def mirror(tmp_path, monkeypatch) -> Iterator[Mirror]:
    with Mirror() as server:
        monkeypatch.setenv(MIRROR_VARIABLE, f"http://{server.address}/")
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


@pytest.fixture
def directory(tmp_path) -> Path:
    (path := tmp_path / "bin").mkdir()
    for name in PROGRAMS:
        (path / name).touch(0o755)
        (path / name).write_bytes(program("v1.32.1+k3s1"))
    return path


def test_a_relative_directory_becomes_absolute(directory, monkeypatch) -> None:
    monkeypatch.chdir(directory.parent)
    assert resolve_binaries("bin/") == (directory, (1, 32, 1))


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (program("v1.33.0"), "mixed versions .*kube-apiserver 1.32.1.*kube-scheduler 1.33.0"),
        (b"\x7fELF\2\2".ljust(18, b"\0") + b"\0\x16", "built for linux/s390x"),
        (b"\xcf\xfa\xed\xfe", "built for macOS"),
        (b"<html>", "cannot run .*kube-scheduler"),
        (b"#!/bin/sh\necho no such flag >&2; exit 2", "exit code 2, output 'no such flag'"),
    ],
)
def test_a_wrong_program_is_named(directory, content, cause) -> None:
    (directory / "kube-scheduler").write_bytes(content)
    with pytest.raises(CtlError, match=cause):
        resolve_binaries(str(directory))


@pytest.mark.parametrize("skew", [-1, 0, 1, 3])
def test_a_release_that_is_newer_than_the_tested_ones_is_accepted_with_a_warning(directory, capsys, skew) -> None:
    version = f"1.{MINOR + skew}.2"
    for name in PROGRAMS:
        (directory / name).write_bytes(program(f"v{version}"))
    assert resolve_programs(directory) == (str(directory), version)
    warning = capsys.readouterr().err
    assert (f"Kubernetes {version} is untested" in warning) == (MINOR + skew > NEWEST_TESTED[1])
    assert ("use kubectl for newer fields" in warning) == (skew > 0)


def test_a_missing_or_unusable_program_has_a_remedy(directory) -> None:
    with pytest.raises(CtlError, match=f"did you mean {directory}"):
        resolve_binaries(str(directory.parent))
    (directory / "kube-scheduler").chmod(0o644)
    with pytest.raises(CtlError, match=r"chmod \+x"):
        resolve_binaries(str(directory))
    (directory / "kube-scheduler").unlink()
    with pytest.raises(CtlError, match="has no kube-scheduler:"):
        resolve_binaries(str(directory))


@pytest.mark.parametrize("value", ["1.30", f"v1.{MINOR + 4}.0", "2.33", "latest", "1.33.x", "1", ""])
def test_a_bad_value_causes_no_request(mirror, value) -> None:
    with pytest.raises(CtlError, match=rf"from 1\.31 to 1\.{MINOR + 3}|takes a version such as"):
        resolve_binaries(value)
    assert not mirror.requests


def test_a_version_is_downloaded_once_with_progress(mirror, capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with ThreadPoolExecutor() as pool:
        (binaries,) = set(pool.map(resolve_binaries, ["1.33", "v1.33", "1.33.2"]))
    assert binaries.version == (1, 33, 2) and mirror.requests.count(SCHEDULER) == 1
    output = capsys.readouterr()
    assert output.err.count("100%") == output.err.count("checksum verified") == 3 and not output.out
    mirror.requests.clear()
    assert resolve_binaries("1.33") == binaries and not mirror.requests


def test_a_minor_version_is_its_newest_cached_patch(mirror) -> None:
    mirror.publish("v1.33.10", program("v1.33.10"))
    assert [resolve_binaries(value).version.patch for value in ("1.33.10", "1.33.2", "1.33")] == [10, 2, 10]


@pytest.mark.parametrize(
    ("path", "content", "cause"),
    [
        (SCHEDULER, program("v1.33.2") + b"\n", "SHA-256 checksum is"),
        (SCHEDULER, None, "404"),
        (f"{SCHEDULER}.sha256", b"<html>Sign in</html>", "not a SHA-256 checksum"),
        ("/release/stable-1.33.txt", b"../v1.33.2", "not a version"),
    ],
)
def test_a_failed_download_is_not_cached(mirror, tmp_path, path, content, cause) -> None:
    intact, mirror.files[path] = mirror.files[path], content
    with pytest.raises(CtlError, match=cause):
        resolve_binaries("1.33")
    assert not [*tmp_path.rglob("v1.33.2"), *tmp_path.rglob("kube-scheduler*")]
    mirror.files[path] = intact
    assert resolve_binaries("1.33").version == (1, 33, 2)


def test_an_interrupted_download_keeps_the_finished_programs(mirror) -> None:
    mirror.truncated = SCHEDULER
    with pytest.raises(CtlError, match="bytes missing"):
        resolve_binaries("1.33")
    mirror.truncated = ""
    resolve_binaries("1.33")
    assert mirror.requests.count(f"{RELEASE}/kube-apiserver") == 1


def test_only_a_program_with_the_published_checksum_is_reused() -> None:
    published = {"intact": "1", "changed": "2", "missing": "3"}
    assert programs_to_download(published, {"intact": "1", "changed": "1"}) == ["changed", "missing"]


def test_a_program_that_changed_after_an_interruption_is_replaced_and_never_run(mirror, tmp_path) -> None:
    partial = tmp_path / "cache/knarr/kubernetes" / f"linux-{architecture()}" / "v1.33.2.partial"
    partial.mkdir(parents=True)
    (partial / "kube-apiserver").touch(0o755)
    (partial / "kube-apiserver").write_bytes(program("v1.33.2") + f"touch {tmp_path}/has-run\n".encode())
    directory, _ = resolve_binaries("1.33")
    assert (directory / "kube-apiserver").read_bytes() == program("v1.33.2")
    assert not partial.exists() and not (tmp_path / "has-run").exists()


def test_another_version_than_the_requested_one_is_refused(mirror) -> None:
    mirror.publish("v1.33.2", program("v1.34.0"))
    with pytest.raises(CtlError, match=r"have version 1\.34\.0"):
        resolve_binaries("1.33")


def test_the_proxy_is_used(mirror, monkeypatch) -> None:
    monkeypatch.setenv(MIRROR_VARIABLE, "http://mirror.invalid")
    monkeypatch.setenv("http_proxy", mirror.address)
    resolve_binaries("1.33")
    assert f"http://mirror.invalid{SCHEDULER}" in mirror.requests


def test_offline_the_error_explains_the_directory_form_and_has_no_password(monkeypatch) -> None:
    monkeypatch.setenv(MIRROR_VARIABLE, f"http://ann:sesame@127.0.0.1:{free_port()}")
    with pytest.raises(CtlError, match=r"refused\n.*--kubernetes DIRECTORY") as caught:
        resolve_binaries("1.33")
    assert "sesame" not in str(caught.value)


def test_a_copy_of_a_snapshot_runs_the_version_of_the_original(directory, tmp_path) -> None:
    write_metadata(tmp_path, Snapshot(False, 1, kubernetes_dir=str(tmp_path / "gone"), kubernetes_version="1.33.2"))
    assert TemporaryCluster(snapshot=tmp_path).kubernetes_version == "1.33.2"
    with pytest.raises(CtlError, match=r"is of Kubernetes 1\.33\.2"):
        TemporaryCluster(snapshot=tmp_path, kubernetes=directory)
    write_metadata(tmp_path, Snapshot(False, 1))
    with pytest.raises(CtlError, match="is of knarr's control plane"):
        TemporaryCluster(snapshot=tmp_path, kubernetes=directory)
