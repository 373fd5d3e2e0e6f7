"""The same pods on knarr's kubelet and on Kubernetes' kubelet, each on its own instance of knarr's runtime.

``generator.py`` makes pods and what happens to them next, and ``charts.py`` takes them from manifests. Their containers
run ``report.sh``. ``reference.py`` starts Kubernetes' kubelet, ``outcome.py`` defines what is compared, and
``comparison.py`` runs the cases.
"""
