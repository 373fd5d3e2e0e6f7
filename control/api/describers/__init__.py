"""Format the output of ``ctl describe``, as lines with tab-separated columns.

Start with common.py, which has the shared sections, and pod.py. generic.py handles kinds without their own function.
"""
