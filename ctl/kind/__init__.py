"""``ctl kind``, a replacement for the kind CLI that creates knarr clusters. See README.md."""
