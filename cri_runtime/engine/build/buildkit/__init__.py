"""The subset of the BuildKit protocol that Dockerfile builds need. The engine imports this package on first use."""
