"""BuildKit's protocol, as far as Dockerfiles need it. The engine loads this package when a client first uses it."""
