"""The Common Expression Language (CEL), with Kubernetes' libraries and limits. See docs/reference/cel.md.

``checker.check`` type-checks an expression when its object is written. ``program.evaluate`` computes its value.
Other packages import these modules lazily, so a cluster without expressions never loads them.
"""
