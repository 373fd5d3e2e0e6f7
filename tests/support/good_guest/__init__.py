"""Random histories of clusters on a host whose mounts are shared, as under systemd: see ``e2e/test_good_guest.py``."""
