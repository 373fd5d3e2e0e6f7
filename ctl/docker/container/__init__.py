"""The commands of ``docker container``."""
