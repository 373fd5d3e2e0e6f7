"""Copies the files that a ``ctl dev --exec`` command generates in synced directories back to the host."""
