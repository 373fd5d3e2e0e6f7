"""Tasks that run in the background of every API server."""
