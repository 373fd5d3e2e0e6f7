"""The loop that watches files and updates containers, shared by ``ctl dev`` and ``ctl compose watch``."""
