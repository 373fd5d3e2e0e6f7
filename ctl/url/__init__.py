"""``ctl url``. The logic is in ``ctl/client/urls``."""
