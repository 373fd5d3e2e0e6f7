"""``ctl setup``, after which unchanged scripts and libraries find knarr."""
