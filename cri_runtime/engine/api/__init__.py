"""The routes of the Docker Engine API, one file for each group. They only translate HTTP."""
