"""Reads skaffold.yaml."""
