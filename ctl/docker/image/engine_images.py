"""Lets the image commands work through Docker's API, and thus on any engine."""

import json
from collections.abc import AsyncIterator, Iterable, Iterator

from knarr.containers.image_names import split_name
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.images.client import pb
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


class EngineImages:
    """The calls of the runtime's image service that Docker's API can answer. They raise DaemonError."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def List(self, request: pb.ListRequest) -> pb.ListResponse:
        filters = {"reference": [request.reference]} if request.reference else {}
        images = [
            pb.Image(
                id=item["Id"],
                repo_tags=[name for name in item["RepoTags"] or () if "<none>" not in name],
                repo_digests=[name for name in item["RepoDigests"] or () if "<none>" not in name],
                created_s=item["Created"],
                size_bytes=item["Size"],
                labels=item["Labels"] or {},
            )
            for item in self._client.get("/images/json", filters=filters)
        ]
        return pb.ListResponse(images=images)

    async def Inspect(self, request: pb.InspectRequest) -> pb.InspectResponse:
        """Return only the image's creation time, which filters need."""
        created = self._client.get(f"/images/{request.image}/json").get("Created")
        return pb.InspectResponse(image=pb.Image(), config=json.dumps({"created": created}).encode())

    async def History(self, request: pb.HistoryRequest) -> pb.HistoryResponse:
        entries = [
            pb.HistoryEntry(
                id=item["Id"],
                created_s=item["Created"],
                created_by=item["CreatedBy"],
                size_bytes=item["Size"],
                comment=item["Comment"],
            )
            for item in self._client.get(f"/images/{request.image}/history")
        ]
        return pb.HistoryResponse(entries=entries)

    async def Tag(self, request: pb.TagRequest) -> None:
        repository, tag, digest = split_name(request.target)
        self._client.post(f"/images/{request.source}/tag", repo=request.target if digest else repository, tag=tag)

    async def Remove(self, request: pb.RemoveRequest) -> pb.RemoveResponse:
        items = self._client.open("DELETE", f"/images/{request.image}", force=request.force).json() or ()
        untagged, deleted = ([item[key] for item in items if key in item] for key in ("Untagged", "Deleted"))
        return pb.RemoveResponse(untagged=untagged, deleted=deleted)

    async def Import(self, requests: Iterator[pb.ImportRequest]) -> pb.Image:
        start = next(requests).start
        image = start.image
        query = {"repo": image.tag, "message": image.comment, "changes": image.changes, "platform": start.platform}
        archive = (request.archive for request in requests)
        *_, last = self._client.open("POST", "/images/create", archive, fromSrc="-", **query).lines()
        return pb.Image(id=last["status"])

    async def Save(self, request: pb.SaveRequest) -> AsyncIterator[pb.Chunk]:
        if request.format != pb.SaveRequest.DOCKER_ARCHIVE or request.referrers:
            raise CtlError("only 'ctl image save' has --format and --referrers")
        for data in self._client.open("GET", "/images/get", names=request.images).chunks():
            yield pb.Chunk(data=data)

    async def Load(self, chunks: Iterable[pb.Chunk]) -> pb.LoadResponse:
        """Print the engine's own messages, which name the images."""
        for message in self._client.open("POST", "/images/load", (chunk.data for chunk in chunks), quiet=True).lines():
            cli.echo(message.get("stream", ""), nl=False)
        return pb.LoadResponse()

    async def LoadWithProgress(self, chunks: Iterable[pb.Chunk]) -> AsyncIterator[pb.Progress]:
        await self.Load(chunks)
        yield pb.Progress()

    async def CheckLogin(self, request: pb.CheckLoginRequest) -> None:
        login = {name.replace("_", ""): value for name, value in vars(request.auth).items()}
        self._client.post("/auth", {**login, "serveraddress": request.registry})
