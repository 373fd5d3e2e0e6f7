"""This installation of knarr: its version, its packages and its operating system."""
