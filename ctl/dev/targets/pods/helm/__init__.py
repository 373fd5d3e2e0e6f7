"""Deploys the Helm releases of an application. ``releases.py`` explains how."""
