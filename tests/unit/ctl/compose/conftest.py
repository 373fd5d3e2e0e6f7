"""Loads projects from files that a test writes."""

import pytest

from knarr.ctl.projects.compose.loader import Options, load


@pytest.fixture
def warnings():
    return []


@pytest.fixture
def project(tmp_path, warnings):
    """``project(text, other files, environment, **flags)`` loads ``text`` as shop/compose.yaml."""

    def write_and_load(text, others=None, environment=None, **flags):
        for name, content in {"compose.yaml": text, **(others or {})}.items():
            path = tmp_path / "shop" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return load(Options(**flags), tmp_path / "shop", environment or {}, warnings.append)

    return write_and_load
