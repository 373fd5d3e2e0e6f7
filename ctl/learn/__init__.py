"""The commands that go with the lessons and examples."""
