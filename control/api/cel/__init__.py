"""The Common Expression Language (CEL), with the libraries and limits that Kubernetes gives it. See docs/cel.md.

``checker.check`` type-checks an expression when its object is written. ``program.evaluate`` computes its value.
Other packages import these modules inside functions, so a cluster without expressions never loads them.
"""
