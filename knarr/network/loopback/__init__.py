"""The network of a cluster without namespaces, in which every socket is really on the host's loopback interface.

The processes that trace containers, the proxy, the kubelet and the API server all share one *address table*, a
directory that tells them where each address of the cluster really is. ``addresses.py`` explains the mapping.
"""
