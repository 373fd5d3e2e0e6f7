"""Copies to the host what a command of ``ctl dev --exec`` has generated below a synced path."""
