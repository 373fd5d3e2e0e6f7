"""Gives build steps, containers and pods the host's HTTP proxy and its CA, if the user has chosen that."""
