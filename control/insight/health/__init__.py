"""Decides whether a pod, a workload, a custom resource or a Docker container is ready or failing.

Every command that shows health calls a ``judge_`` function of this package, and gets a ``Health`` (see ``states.py``).
The judgment rests on the object's status. A caller that also sees logs or sockets may find more problems, but must not
call an object healthy if it is judged to have a problem.
"""
