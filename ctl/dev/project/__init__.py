"""Reads a project to find the objects to deploy and the images to build, without changing the cluster."""
