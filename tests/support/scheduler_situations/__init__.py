"""Generated situations that compare knarr's scheduler with kube-scheduler.

``families.py`` and ``volumes.py`` describe the situations, ``situation.py`` sends them to both clusters and compares
the outcomes, and ``ranking.py`` tells a tie from a different choice.
"""
