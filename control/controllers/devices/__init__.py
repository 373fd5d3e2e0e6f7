"""The controller of ResourceClaims (dynamic resource allocation)."""
