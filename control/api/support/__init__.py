"""Which fields of the built-in kinds take effect, and which settings of an object do not.

Every field that a client can set is in one of three tables:

===================  ===================================================  ==================================
table                meaning                                              if the field is set
===================  ===================================================  ==================================
``IMPLEMENTED``      a component acts on it                               nothing is reported
``PASSIVE``          no component of Kubernetes acts on it either         nothing is reported
``GAPS``             knarr lacks the field, or some of its values         a warning and an event, or refusal
===================  ===================================================  ==================================

A field in none of them is reported like a gap, and fails ``tests/unit/control/api/test_support.py``.

This module is pure (it does no I/O).
"""
