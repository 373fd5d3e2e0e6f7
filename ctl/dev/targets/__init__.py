"""Deploys a plan to pods or to the Compose engine, and tracks the state of each service."""
