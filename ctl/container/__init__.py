"""``ctl container``: docker's commands, as a client of the Docker Engine API. Each command is imported when it is used.

``engine.py`` is the client. The commands turn flags into requests, and responses into docker's output.
"""

from knarr.ctl.container.group import container

__all__ = ["container"]
