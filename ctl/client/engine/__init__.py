"""A client of the Docker Engine API, shared by Docker's commands, ``ctl dev`` and the commands for the cluster."""
