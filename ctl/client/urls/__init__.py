"""URLs of routes, Gateways, Ingresses, Services and containers that work from the user's shell.

``targets.py`` lists where an object is served, ``cluster.py`` reads the objects for that, ``reach.py`` checks which of
the addresses accept a connection from this shell, and ``model.py`` formats the result. Start with ``lookup.py``, which
repeats these steps until the object is ready.
"""
