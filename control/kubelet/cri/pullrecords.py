"""Records which credentials pulled each image, so that a pod without them cannot use a private image of another pod.

This is Kubernetes' policy NeverVerifyPreloadedImages. A pod may use an image that is on the node if

- the kubelet never pulled it with credentials: it is public, or a user of the runtime built, loaded or pulled it;
- the pod has credentials that pulled it; or
- the pod names it by a repository from which the kubelet did not pull it: only a user of the runtime can tag it so.

Otherwise the kubelet pulls the image again with the pod's own credentials, and the registry decides.

The files are ``ID.private`` with repositories and hashes of credentials, ``ID.public``, and ``HASH.pulling`` with the
repository of a pull in progress. The last one is durable before the pull begins: if the kubelet is killed before it
records the result, the image must not look preloaded.
"""

import hashlib
import json
from collections.abc import Collection, Iterable
from pathlib import Path

from knarr.containers.image_names import repository_of
from knarr.control.kubelet.storage.records import read_record
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import make_directory, remove_durably, replace_file

PRIVATE = ".private"
PUBLIC = ".public"
PULLING = ".pulling"


class PullRecords:
    """Stores on disk which credentials were used to pull each image. All methods may raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def allows(self, name: str, image: cri.Image, auths: Iterable[cri.AuthConfig]) -> bool:
        """Whether a pod with the credentials ``auths`` may use ``image`` under ``name`` without a pull."""
        private = self._path(image.id, PRIVATE)
        record = read_record(private)
        if self._path(image.id, PUBLIC).exists() or {*map(_hash, auths)} & {*record.get("credentials", ())}:
            return True
        if private.exists() and not record:  # corrupt: only the registry can decide
            return False
        pulled_from = {*map(repository_of, image.repo_digests)}
        pulling = {path.read_text() for path in self._directory.glob(f"*{PULLING}")}
        restricted = {*record.get("repositories", ()), *(pulling & pulled_from)}
        return (
            not restricted or repository_of(name) in {*pulled_from, *map(repository_of, image.repo_tags)} - restricted
        )

    def begin(self, name: str) -> None:
        """Record that ``name`` is about to be pulled with credentials."""
        make_directory(self._directory, 0o700)
        replace_file(self._pull_intent_path(name), repository_of(name), 0o600, durable=True)

    def is_pulling(self, name: str) -> bool:
        """Return whether a pull of the image has started but has no recorded result yet."""
        return self._pull_intent_path(name).exists()

    def end(self, name: str) -> None:
        """Remove the marker file for a pull in progress."""
        if self.is_pulling(name):
            remove_durably(self._pull_intent_path(name))

    def add(self, name: str, image_id: str, auth: cri.AuthConfig | None) -> None:
        """Record a successful pull, with ``auth`` or without credentials."""
        make_directory(self._directory, 0o700)
        private = self._path(image_id, PRIVATE)
        public = self._path(image_id, PUBLIC)
        if auth is None:
            public.touch()
            private.unlink(missing_ok=True)
        elif not public.exists():
            old = read_record(private)
            new = {"version": 1, "repositories": sorted({*old.get("repositories", ()), repository_of(name)})}
            new["credentials"] = sorted({*old.get("credentials", ()), _hash(auth)})
            if new != old:
                replace_file(private, json.dumps(new), 0o600, durable=True)
        self.end(name)

    def image_ids(self) -> set[str]:
        """Return the IDs of all recorded images, without the ``sha256:`` prefix."""
        return {path.stem for suffix in (PRIVATE, PUBLIC) for path in self._directory.glob(f"*{suffix}")}

    def forget(self, image_ids: Collection[str]) -> None:
        """Remove the records of images that are no longer on the node."""
        for image_id in image_ids:
            for suffix in (PRIVATE, PUBLIC):
                self._path(image_id, suffix).unlink(missing_ok=True)

    def _path(self, image_id: str, suffix: str) -> Path:
        return self._directory / f"{image_id.rpartition(':')[2]}{suffix}"

    def _pull_intent_path(self, name: str) -> Path:
        return self._path(hashlib.sha256(name.encode()).hexdigest(), PULLING)


def _hash(auth: cri.AuthConfig) -> str:
    secrets = [auth.username, auth.password, auth.auth, auth.identity_token, auth.registry_token]
    return hashlib.sha256(json.dumps(secrets).encode()).hexdigest()
