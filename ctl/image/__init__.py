"""``ctl image``: docker's image commands on the node runtime. Each command is imported when it is used."""

from ctl.image.group import image

__all__ = ["image"]
