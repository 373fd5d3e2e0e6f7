"""The query parameters that each route supports. Any other parameter that is set is reported to the client.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.cri_runtime.engine.errors import BadRequest

_ATTACH = "detachKeys logs stream stdin stdout stderr"
SUPPORTED = {
    "POST /containers/create": "name platform",
    "GET /containers/json": "all limit size filters",
    "GET /containers/{name}/json": "size",
    "POST /containers/{name}/start": "checkpoint",
    "POST /containers/{name}/stop": "signal t",
    "POST /containers/{name}/restart": "signal t",
    "POST /containers/{name}/kill": "signal",
    "POST /containers/{name}/rename": "name",
    "POST /containers/{name}/wait": "condition",
    "DELETE /containers/{name}": "v force link",
    "POST /containers/prune": "filters",
    "POST /containers/{name}/attach": _ATTACH,
    "GET /containers/{name}/attach/ws": _ATTACH,
    "POST /containers/{name}/resize": "h w",
    "POST /exec/{id}/resize": "h w",
    "GET /containers/{name}/logs": "follow stdout stderr since until timestamps tail details",
    "GET /containers/{name}/stats": "stream one-shot",
    "GET /containers/{name}/top": "ps_args",
    "GET /containers/{name}/archive": "path",
    "PUT /containers/{name}/archive": "path noOverwriteDirNonDir copyUIDGID",
    "GET /images/json": "filters filter shared-size",
    "GET /images/get": "names platform",
    "GET /images/{name}/get": "names platform",
    "GET /images/{name}/json": "platform",
    "GET /images/{name}/history": "platform",
    "POST /images/{name}/tag": "repo tag",
    "POST /images/{name}/push": "tag platform",
    "DELETE /images/{name}": "force platforms",
    "POST /images/load": "quiet",
    "POST /images/prune": "filters",
    "POST /images/create": "fromImage fromSrc repo tag author message changes platform",
    "POST /commit": "container repo tag author comment changes pause",
    "POST /build": (
        "dockerfile t extrahosts remote q nocache pull buildargs shmsize squash securityopt labels networkmode "
        "platform target version buildid session outputs"
    ),
    "POST /build/cancel": "id",
    "POST /build/prune": "all filters keep-storage reserved-space max-used-space min-free-space",
    "GET /networks": "filters",
    "GET /networks/": "filters",
    "GET /networks/{name}": "scope",
    "POST /networks/prune": "filters",
    "GET /volumes": "filters",
    "DELETE /volumes/{name}": "force",
    "POST /volumes/prune": "filters",
    "GET /events": "since until filters",
    "GET /system/df": "type verbose",
    "POST /knarr/shutdown": "t",
}
"""The parameters that a route's handler implements or refuses."""
NO_ACTION = {
    "POST /containers/{name}/start": "detachKeys",  # the attach request also carries them
    "DELETE /containers/{name}/{alias}": "link force v",
    # These parameters would change nothing: the engine has no intermediate images, it always lists digests, and each
    # image has a single platform and no verified signer.
    "GET /images/json": "all digests manifests identity",
    "GET /images/{name}/json": "manifests",
    "DELETE /images/{name}": "noprune",  # parent images are never removed
    "POST /build": "rm forcerm",  # no intermediate containers remain
    "GET /networks/{name}": "verbose",  # it lists the services of a swarm
    # The engine responds to a prune request with a single report, even if the client asks for a stream. Clients must
    # handle such a response anyway, because dockerd sends one when it has authorization plugins.
    **{f"POST /{kind}/prune": "stream" for kind in ("containers", "images", "networks", "volumes", "build")},
}
"""Query parameters that are accepted without a warning, because the engine already behaves as they request."""
_UNSET = ("", "0", "false", "null", "[]", "{}", "default")


def unsupported(route: str, query: Iterable[tuple[str, str]]) -> list[str]:
    """Return the names of the query parameters that are set but that ``route`` does not support.

    For prune routes this raises BadRequest instead, because ignoring a parameter could delete more than intended.
    """
    known = f"{SUPPORTED.get(route, '')} {NO_ACTION.get(route, '')}".split()
    names = list(dict.fromkeys(name for name, value in query if name not in known and value.lower() not in _UNSET))
    if names and route.endswith("/prune"):
        raise BadRequest(f"the parameter {names[0]} is not supported, so nothing was removed: use {', '.join(known)}")
    return names
