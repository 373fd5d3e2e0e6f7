"""What the image store of a test run shares with the outside. The test kit writes these settings into the store."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from knarr.storage.files import replace_file
from knarr.storage.stored_records import check_version, from_stored

FILE = "sharing.json"
FORMAT_VERSION = 1


@dataclass(frozen=True)
class Sharing:
    """Absolute paths outside the store. A path is empty if that kind of sharing is off."""

    cache: str = ""
    """The directory of the cache for pulled images: see ``transfer/cache.py``."""
    cache_bytes_max: int = 0
    lender: str = ""
    """The directory of another store, whose unpacked layers this store may use: see ``storage/snapshots.py``."""
    registries: str = ""
    """The path of the user's registry configuration file, which need not exist.

    A test run uses this file for any registry that is missing from the test run's own configuration.
    """

    def write(self, store: Path) -> None:
        """Save the settings in the directory of an image store that is not open. Raises OSError."""
        store.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(store / FILE, json.dumps({"version": FORMAT_VERSION, **asdict(self)}), durable=False)


def read_sharing(store: Path) -> Sharing:
    """Read the settings of an image store. Most stores have none. Raises OSError, ValueError, NewerFormat."""
    try:
        stored = json.loads((store / FILE).read_bytes())
    except FileNotFoundError:
        return Sharing()
    check_version(stored, FORMAT_VERSION, store / FILE)
    return from_stored(Sharing, stored)
