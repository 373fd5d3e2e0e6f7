"""Conventions for containers, pods and images on which several components must agree."""
