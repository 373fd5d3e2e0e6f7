"""Formats the output of ``ctl describe``. Each kind has a function that turns objects into lines with tabs. Pure.

Start with common.py, which has the shared sections, and pod.py. generic.py describes kinds without their own function.
"""
