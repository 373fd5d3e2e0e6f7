"""Commands that manage objects declaratively, from files."""
