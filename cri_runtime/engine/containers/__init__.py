"""Containers as Docker has them, each made of pod sandboxes of the runtime. README.md lists the files."""
