"""The HTTP routes of the Docker Engine API, one module per resource. Handlers contain no engine logic."""
