"""The labels that ``docker compose`` puts on containers, images, networks and volumes."""

LABEL = "com.docker.compose"
PROJECT, SERVICE, NUMBER = f"{LABEL}.project", f"{LABEL}.service", f"{LABEL}.container-number"
HASH, IMAGE, ONE_OFF, DEPENDS_ON = (f"{LABEL}.{name}" for name in ("config-hash", "image", "oneoff", "depends_on"))
FILES, DIRECTORY = f"{PROJECT}.config_files", f"{PROJECT}.working_dir"
