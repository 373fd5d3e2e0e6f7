"""Locates and empties the cache of the images that test runs have pulled."""

import os
from pathlib import Path

from knarr.cri_runtime.images.sharing import FILE
from knarr.cri_runtime.images.transfer.cache import ImageCache
from knarr.ctl.lib.directories import user_cache
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.layout import Layout


def cache_directory() -> Path:
    """The directory of the user's cache. It may not exist yet."""
    return (user_cache() / "test-images").absolute()


def prune_cache() -> int:
    """Empty the cache as part of pruning a runtime, and return the number of bytes freed.

    A test that prunes its own runtime leaves the cache alone, since other runs rely on it.
    """
    state_dir = os.environ.get("KNARR_STATE_DIR")
    if state_dir and os.access(Layout(Path(state_dir)).runtime_root / "images" / FILE, os.F_OK):
        return 0
    try:
        return ImageCache(cache_directory(), 0).clear()
    except OSError as err:
        cli.echo(f"warning: cannot empty the image cache of test runs in {cache_directory()}: {err}", err=True)
        return 0
