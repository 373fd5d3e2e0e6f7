"""The commands of ``docker image`` and ``ctl image``.

``ctl image`` calls the runtime's image service, which also knows artifacts, referrers and the images of pods. In
``docker``, the same commands reach the engine through ``engine_images.py``. Those in ``engine_commands.py`` are
separate, because they pass on what the engine says.
"""
