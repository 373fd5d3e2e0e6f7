"""``ctl url``: print a URL of a route, Gateway, Ingress, Service or container that works from the user's shell.

``targets.py`` lists where an object is served, ``cluster.py`` reads the objects for that, ``reach.py`` checks which of
the addresses accept a connection from this shell, and ``urls.py`` formats the result. ``command.py`` repeats these
steps until the object is ready.
"""
