"""Defines the error message for Windows, where knarr's other modules cannot even be imported."""

NEEDS_LINUX = (
    "error: knarr needs Linux, and this is Windows: install knarr in WSL 2, as described in docs/start/windows.md"
)
