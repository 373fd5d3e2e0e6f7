"""Commands that display objects and their schemas."""
