"""Runs the commands of ``ctl compose`` on the pods that ``ctl dev`` has deployed for a project."""
