"""Random histories of several ``ctl dev`` projects that share a cluster with each other and with the user's objects.

``model.py`` chooses the steps and checks their results. It runs them through a driver: ``memory.py`` calls the
decision functions on objects in memory, and ``real.py`` runs the commands on a cluster.
"""
