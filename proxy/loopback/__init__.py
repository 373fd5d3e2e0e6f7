"""The parts of the proxy that differ in a cluster without namespaces. See ``knarr/network/loopback``."""
