"""The labels that ``docker compose`` puts on containers, images, networks and volumes."""

LABEL = "com.docker.compose"
PROJECT = f"{LABEL}.project"
SERVICE = f"{LABEL}.service"
NUMBER = f"{LABEL}.container-number"
HASH, IMAGE, ONE_OFF, DEPENDS_ON = (f"{LABEL}.{name}" for name in ("config-hash", "image", "oneoff", "depends_on"))
FILES = f"{PROJECT}.config_files"
DIRECTORY = f"{PROJECT}.working_dir"
HOOK = f"{LABEL}.hook"
