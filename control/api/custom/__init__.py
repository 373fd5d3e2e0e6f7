"""Custom resources: the kinds that CustomResourceDefinitions define.

Start with definitions.py, which derives kinds from a CRD. The other modules apply a schema's defaults, match the old
and new values of an update, and build the requests to conversion webhooks.

This module is pure (it does no I/O).
"""
