"""Damages valid input for each of knarr's parsers, which must accept the result or raise their documented error."""
