"""``ctl compose``: runs Compose projects through the Docker Engine API."""
