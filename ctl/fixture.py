"""An alias of ``knarr.pytest_plugin``, kept so that ``pytest -p ctl.fixture`` and old editable installs still work."""

from knarr.pytest_plugin import *  # noqa: F403
from knarr.pytest_plugin import __all__ as __all__
