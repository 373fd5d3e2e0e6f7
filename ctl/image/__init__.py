"""``ctl image``: docker's image commands on the node runtime. Each command is imported when it is used."""

from knarr.ctl.image.group import image

__all__ = ["image"]
