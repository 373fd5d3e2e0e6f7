"""Ingress classes and annotations, shared by the controller and the proxies."""
