"""Builds whose context has files that the user may not read, such as those of a database."""

import errno
import io
import os
import tarfile
from contextlib import ExitStack

import pytest

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import tar_directory
from knarr.cri_runtime.build.errors import BuildError
from knarr.ctl.client.images.client import pb
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.sources import open_source
from knarr.ctl.projects.build.upload import _change_requests


@pytest.fixture
def context(tmp_path, monkeypatch):
    """A directory in which ``data/db`` and both names of a key cannot be read, even by root."""
    (tmp_path / "data/db").mkdir(parents=True)
    for name in ("app.py", "data/db/table", "data/seed", "key"):
        (tmp_path / name).write_text(name)
    (tmp_path / "key2").hardlink_to(tmp_path / "key")
    (tmp_path / "link").symlink_to("data")
    denied = {"db", "key", "key2"}

    def deny(function):
        def call(path, *args, **kwargs):
            if path in denied:
                raise PermissionError(errno.EACCES, "Permission denied", path)
            return function(path, *args, **kwargs)

        return call

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", deny(os.open))
        yield tmp_path


def sent_names(context, steps):
    (context / "Dockerfile").write_text(f"FROM base\n{steps}\n")
    start = pb.BuildStart(build_args={"SOURCE": "data"})
    directory = open_source(Build(str(context)), start, ExitStack())
    archive = b"".join(request.context for request in _change_requests(directory, io.BytesIO()))
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return tar.getnames()


@pytest.mark.parametrize("steps", ["", "COPY *.py data/seed /", "COPY --from=other . /", "COPY . /\nFROM base"])
def test_unused_files_are_omitted_with_a_warning(context, steps, capsys):
    assert sent_names(context, steps) == ["Dockerfile", "app.py", "data", "data/db", "data/seed", "link"]
    assert "omits data/db," in capsys.readouterr().err


@pytest.mark.parametrize(
    ("steps", "name"),
    [
        ("COPY . /", "data/db"),
        ("COPY key2 /", "key2"),
        ("ADD ./data/ /", "data/db"),
        ("COPY d*/db/table /", "data/db"),
        ("COPY link /", "data/db"),
        ("COPY l* /", "data/db"),
        ("ARG SOURCE=app.py\nCOPY $SOURCE /", "data/db"),
        ("RUN --mount=target=/src true", "data/db"),
    ],
)
def test_a_used_file_fails_the_build(context, steps, name):
    with pytest.raises(BuildError, match=f"add {name} to .dockerignore"):
        sent_names(context, steps)


def test_other_archives_omit_nothing(context):
    with pytest.raises(BuildError, match="Permission denied"):
        list(tar_directory(context, Ignore()))
