"""The fields that ``ctl image inspect`` shows even if an image does not set them, with their empty values."""

from typing import Any

IMAGE: dict[str, Any] = {"Comment": "", "Author": "", "Parent": "", "DockerVersion": "", "Variant": "", "Created": ""}
IMAGE_CONFIG: dict[str, Any] = {
    **dict.fromkeys(("Hostname", "Domainname", "User", "Image", "WorkingDir", "StopSignal"), ""),
    **dict.fromkeys(
        ("Env", "Cmd", "Entrypoint", "Volumes", "Labels", "ExposedPorts", "OnBuild", "Shell", "Healthcheck")
    ),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty", "OpenStdin", "StdinOnce"), False),
}
