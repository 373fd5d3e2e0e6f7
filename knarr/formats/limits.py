"""Limits on the nesting depth of JSON and YAML documents, and on the expansion of YAML aliases."""

import sys

DEPTH_MAX = 1100
"""The maximum nesting depth of a document. It allows a JSON schema with 500 levels of properties."""
TOO_DEEP = f"exceeded max depth: objects and lists may be nested {DEPTH_MAX} levels deep"
ALIASED_NODES_MAX, ALIASED_BYTES_MAX = 400_000, 3 << 20
"""The maximum number of nodes and bytes that the aliases of one file may expand to."""

# Every program that reads objects walks them recursively, with up to seven calls per level.
sys.setrecursionlimit(max(sys.getrecursionlimit(), 8 * DEPTH_MAX))
