"""Scenarios that run on knarr's controllers and scheduler and on those of Kubernetes, whose results are compared.

A scenario is a generator. It changes objects through a ``Cluster``, and yields a ``Step`` with the pods that must then
exist. ``comparison.play`` runs it on both control planes in lockstep. There are no kubelets: ``Cluster.run_pods``
writes the statuses.
"""
