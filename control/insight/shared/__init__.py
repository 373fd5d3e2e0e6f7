"""The checks that apply to any container, whether it belongs to a pod or to the Docker engine.

Each check examines a ``Subject``, which ``pod_subject.py`` and ``docker_subject.py`` implement.

This module is pure (it does no I/O).
"""
