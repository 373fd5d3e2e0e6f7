"""The commands of ``docker image`` and ``ctl image``. ../README.md explains how they reach the images."""
