"""Tokens, certificates, revocations and audit policies."""
