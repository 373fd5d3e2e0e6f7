"""The logic behind ctl's commands. It can run either in ctl itself or inside the API server."""
