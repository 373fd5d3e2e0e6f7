"""Authentication and authorization: users, roles, permissions on key ranges, passwords and tokens."""
