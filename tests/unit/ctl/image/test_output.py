"""Parsing and handling of ``--output`` and ``--secret``."""

import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from knarr.ctl.docker.compose import config_commands
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.build.flags import read_agent, read_secret
from knarr.ctl.projects.build.output import Output, parse_output, write_layout, write_stream
from knarr.protos.knarr.images_pb2 import Chunk


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("out", Output("local", "out")),
        ("-", Output("tar", "-")),
        ("type=local,dest=d", Output("local", "d")),
        ("type=oci,dest=a.tar", Output("oci", "a.tar")),
        ("type=docker", Output("docker", "-")),
        ("type=image", Output("image", "")),
    ],
)
def test_outputs(text: str, output: Output) -> None:
    assert parse_output(text) == output


@pytest.mark.parametrize("text", ["type=zip,dest=x", "type=local", "dest=x", "type=tar,dest=x,mode=1"])
def test_invalid_outputs_are_reported(text: str) -> None:
    with pytest.raises(CtlError, match="--output"):
        parse_output(text)


@pytest.mark.parametrize("text", ["-", "type=tar", "type=oci,dest=-"])
def test_no_archive_is_written_to_a_terminal(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    with pytest.raises(CtlError, match="refusing to write an archive to a terminal"):
        parse_output(text)


def test_secrets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "s"
    file.write_bytes(b"\0secret")
    monkeypatch.setenv("TOKEN", "t")
    assert read_secret(f"id=a,src={file}") == ("a", b"\0secret")
    assert read_secret("id=a,env=TOKEN") == ("a", b"t")
    assert read_secret("id=TOKEN") == ("TOKEN", b"t")
    for wrong in ("src=x", f"id=a,src={tmp_path}/none", "id=a,env=NOT_SET", "id=a,src=x,mode=1"):
        with pytest.raises(CtlError, match="--secret"):
            read_secret(wrong)


def test_agents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "agent")
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(path)
        monkeypatch.setenv("SSH_AUTH_SOCK", path)
        assert read_agent("default") == ("default", path)
        assert read_agent(f"other={path}") == ("other", path)
    monkeypatch.delenv("SSH_AUTH_SOCK")
    (tmp_path / "key").write_text("private")
    for text, message in (
        ("default", "no SSH_AUTH_SOCK"),
        (f"a={tmp_path}/key", "ssh-add"),
        ("a=/no/such", "is not a socket"),
        (f"={path}", "write ID=SOCKET"),
    ):
        with pytest.raises(CtlError, match=f"--ssh .*{message}"):
            read_agent(text)


async def test_a_directory_that_is_missing_is_named(tmp_path: Path) -> None:
    path = tmp_path / "no/x"
    for writing in (write_stream(None, str(path)), write_layout(None, path)):
        with pytest.raises(CtlError, match="there is no directory"):
            await writing


async def test_a_special_file_is_not_replaced(tmp_path: Path) -> None:
    """As root, the rename of an atomic write would replace /dev/null with a regular file."""

    async def chunks() -> AsyncIterator[Chunk]:
        yield Chunk(data=b"a")

    (tmp_path / "file").write_bytes(b"before")
    (tmp_path / "link").symlink_to("file")
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    try:
        await write_stream(chunks(), str(tmp_path / "pipe"))
        assert os.read(reader, 9) == b"a" and (tmp_path / "pipe").is_fifo()
    finally:
        os.close(reader)
    await write_stream(chunks(), str(tmp_path / "link"))
    assert (tmp_path / "link").is_symlink() and (tmp_path / "file").read_bytes() == b"a"


@pytest.mark.parametrize("name", ["new", "existing", "link"])
async def test_only_the_owner_can_read_what_is_saved(tmp_path: Path, name: str) -> None:
    async def empty_archive() -> AsyncIterator[Chunk]:
        yield Chunk(data=bytes(1024))

    image, manifests, layout = paths = [tmp_path / kind / name for kind in ("image", "manifests", "layout")]
    for path in paths:
        path.parent.mkdir()
    for path in (image, manifests):
        path.with_name("existing").touch(0o644)
        path.with_name("link").symlink_to("existing")
    await write_stream(empty_archive(), str(image))
    await write_layout(empty_archive(), layout)
    config_commands._write("password: secret", manifests)
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o600, 0o600, 0o700]
