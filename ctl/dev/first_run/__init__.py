"""Prepares for the first deployment by asking the user about the project and starting the cluster."""
