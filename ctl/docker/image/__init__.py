"""The commands of ``docker image``. They use the runtime's image service, which needs no running engine."""
