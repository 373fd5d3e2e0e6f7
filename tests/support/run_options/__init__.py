"""Generated options of ``docker run``, and their effect on knarr's engine and on dockerd."""
