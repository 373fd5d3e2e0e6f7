"""The directory that ``ctl envtest`` prints."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def assets(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Its path has a space. PATH has no kubectl, so ``ctl`` stands in for it."""
    variables = os.environ | {"XDG_CACHE_HOME": str(tmp_path_factory.mktemp("a cache")), "PATH": "/nonexistent"}
    printed = subprocess.check_output([sys.executable, "-m", "knarr.ctl", "envtest"], env=variables, text=True)
    return Path(printed.removesuffix("\n"))
