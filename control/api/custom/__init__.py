"""Custom kinds, which CustomResourceDefinitions define. Pure.

Reading order: ``messages`` creates their protobuf classes. ``status`` accepts the names of a definition, and
``definitions`` derives kinds from it. ``pruning`` drops fields that a schema does not define, ``defaulting`` fills in
its defaults, ``settling`` does both. ``conversion`` is what a webhook is asked that converts between versions.
``columns`` prints objects. Validation is in ``validation/custom.py``; ``correlation`` finds the values that an update
leaves unchanged.
"""
