"""The pure logic of admission: limit ranges, quotas, Pod Security, webhook matching, warnings."""
