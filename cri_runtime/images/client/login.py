"""Check a login with a registry, as ``docker login`` does."""

from dataclasses import replace

from knarr.cri_runtime.images.client.auth import basic
from knarr.cri_runtime.images.client.hosts import Auth, Registries
from knarr.cri_runtime.images.client.remote import Remote, Session
from knarr.cri_runtime.images.errors import RegistryDenied


async def check_login(session: Session, registries: Registries, registry: str, auth: Auth) -> None:
    """Verify credentials with ``registry``, which is spelled as in image names.

    Raises RegistryDenied if they are invalid, and RegistryUnavailable, RegistryError, RegistriesFileError.
    """
    endpoint = replace(registries.endpoints(registry, auth)[-1], auth=auth)
    remote = Remote(session, endpoint, "")
    try:
        async with remote.request("GET", remote.url("") + "/", "login", accept_status=(200, 404)) as response:
            was_challenged = "Authorization" in response.request_info.headers
        if not was_challenged and auth.username:  # anonymous access worked, so the credentials are unchecked
            headers = {"Authorization": basic(auth)}
            async with remote.request("GET", remote.url("") + "/", "login", headers=headers, accept_status=(200, 404)):
                pass
    except RegistryDenied as err:
        user = f"user {auth.username}" if auth.username else "this token"
        raise RegistryDenied(remote.host, f"{registry} rejected the credentials of {user}: {err}") from err
