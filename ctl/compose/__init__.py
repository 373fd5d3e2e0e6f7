"""``ctl compose``: projects of Compose files, on the Docker Engine API."""
