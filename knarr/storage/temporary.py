"""Chooses where to create temporary directories that hold Unix sockets or kubeconfigs."""

import os
import tempfile

PATH_MAX = 24
"""The maximum length of the directory's path in bytes, which leaves room for Unix socket paths inside it."""


def plain_temp_dir() -> str:
    """Return the usual temporary directory, or /tmp if clients could not use paths inside the usual one.

    KUBECONFIG is a list that is separated by colons, and DOCKER_HOST is parsed as a URL.
    """
    usual = tempfile.gettempdir()
    is_plain = len(os.fsencode(usual)) <= PATH_MAX and usual.isprintable() and not set(usual) & set(":#?%")
    return usual if is_plain or not os.access("/tmp", os.W_OK) else "/tmp"
