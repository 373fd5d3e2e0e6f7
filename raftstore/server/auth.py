"""etcdserverpb.Auth: login, users and roles. Passwords are hashed here, so that they never enter the log."""

import asyncio
from typing import TYPE_CHECKING, Any

from grpc.aio import ServicerContext as Context

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.raftstore.auth.passwords import hash_password, matches
from knarr.raftstore.auth.tokens import random_part
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import AuthFailed, NoPasswordUser
from knarr.raftstore.member import Member
from knarr.raftstore.server.calls import unary
from knarr.raftstore.server.identity import identify

if TYPE_CHECKING:
    from google.protobuf.message import Message


class Auth(rpc.AuthServicer):
    """etcd's Auth service. Changes are replicated through Raft, and queries are linearizable local reads."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._auth = member.state_machine.auth

    async def _propose(self, kind: Kind, request: Message, context: Context) -> Any:
        return await self._member.propose(kind, request, identify(self._member, context))

    # -- login ---------------------------------------------------------------------------------------------------

    @unary
    async def Authenticate(self, request: pb.AuthenticateRequest, context: Context) -> pb.AuthenticateResponse:
        """Check a user's password and return a token. The check is repeated if users or roles change meanwhile."""
        await self._member.linearize()
        while True:
            revision = self._auth.revision
            await self._check_password(request.name, request.password)
            token = self._member.tokens.issue(request.name, revision)
            if token is not None:
                response = pb.AuthenticateResponse(header=self._member.header(), token=token)
            else:
                entry = pb.AuthenticateRequest(name=request.name, password=random_part())
                response = await self._member.propose(Kind.AUTHENTICATE, entry)
            if self._auth.revision == revision:
                return response

    async def _check_password(self, name: str, password: str) -> None:
        self._auth.check_enabled()
        user = self._auth.users.get(name)
        if user is None:
            raise AuthFailed(f"there is no user {name}")
        if user.options.no_password:
            raise NoPasswordUser("auth: authentication failed, password was given for no password user")
        if not await asyncio.to_thread(matches, password, user.password):
            raise AuthFailed(f"wrong password of {name}")

    @unary
    async def AuthStatus(self, request: pb.AuthStatusRequest, context: Context) -> pb.AuthStatusResponse:
        """Whether authentication is on, and the auth revision."""
        await self._member.linearize()
        header = self._member.header()
        return pb.AuthStatusResponse(header=header, enabled=self._auth.enabled, authRevision=self._auth.revision)

    @unary
    async def AuthEnable(self, request: pb.AuthEnableRequest, context: Context) -> pb.AuthEnableResponse:
        """Turn authentication on."""
        response: pb.AuthEnableResponse = await self._propose(Kind.AUTH_ENABLE, request, context)
        return response

    @unary
    async def AuthDisable(self, request: pb.AuthDisableRequest, context: Context) -> pb.AuthDisableResponse:
        """Turn authentication off."""
        response: pb.AuthDisableResponse = await self._propose(Kind.AUTH_DISABLE, request, context)
        return response

    # -- users ---------------------------------------------------------------------------------------------------

    @unary
    async def UserAdd(self, request: pb.AuthUserAddRequest, context: Context) -> pb.AuthUserAddResponse:
        """Add a user."""
        entry = pb.AuthUserAddRequest(name=request.name, options=request.options)
        if not request.options.no_password:
            entry.hashedPassword = await _hash_password(request.password)
        response: pb.AuthUserAddResponse = await self._propose(Kind.USER_ADD, entry, context)
        return response

    @unary
    async def UserChangePassword(
        self, request: pb.AuthUserChangePasswordRequest, context: Context
    ) -> pb.AuthUserChangePasswordResponse:
        """Set a user's password. This invalidates the user's tokens."""
        entry = pb.AuthUserChangePasswordRequest(
            name=request.name, hashedPassword=await _hash_password(request.password)
        )
        response: pb.AuthUserChangePasswordResponse = await self._propose(Kind.USER_CHANGE_PASSWORD, entry, context)
        return response

    @unary
    async def UserDelete(self, request: pb.AuthUserDeleteRequest, context: Context) -> pb.AuthUserDeleteResponse:
        """Delete a user. This invalidates the user's tokens."""
        response: pb.AuthUserDeleteResponse = await self._propose(Kind.USER_DELETE, request, context)
        return response

    @unary
    async def UserGrantRole(
        self, request: pb.AuthUserGrantRoleRequest, context: Context
    ) -> pb.AuthUserGrantRoleResponse:
        """Grant a role to a user."""
        response: pb.AuthUserGrantRoleResponse = await self._propose(Kind.USER_GRANT_ROLE, request, context)
        return response

    @unary
    async def UserRevokeRole(
        self, request: pb.AuthUserRevokeRoleRequest, context: Context
    ) -> pb.AuthUserRevokeRoleResponse:
        """Revoke a role from a user."""
        response: pb.AuthUserRevokeRoleResponse = await self._propose(Kind.USER_REVOKE_ROLE, request, context)
        return response

    @unary
    async def UserGet(self, request: pb.AuthUserGetRequest, context: Context) -> pb.AuthUserGetResponse:
        """Return a user's roles. Users may always look up their own roles."""
        await self._member.linearize()
        caller = identify(self._member, context)
        if request.name != caller.user:
            self._auth.check_admin(caller)
        return pb.AuthUserGetResponse(header=self._member.header(), roles=self._auth.user(request.name).roles)

    @unary
    async def UserList(self, request: pb.AuthUserListRequest, context: Context) -> pb.AuthUserListResponse:
        """All user names, sorted."""
        await self._check_admin(context)
        return pb.AuthUserListResponse(header=self._member.header(), users=sorted(self._auth.users))

    # -- roles ---------------------------------------------------------------------------------------------------

    @unary
    async def RoleAdd(self, request: pb.AuthRoleAddRequest, context: Context) -> pb.AuthRoleAddResponse:
        """Add a role."""
        response: pb.AuthRoleAddResponse = await self._propose(Kind.ROLE_ADD, request, context)
        return response

    @unary
    async def RoleDelete(self, request: pb.AuthRoleDeleteRequest, context: Context) -> pb.AuthRoleDeleteResponse:
        """Delete a role and revoke it from all users."""
        response: pb.AuthRoleDeleteResponse = await self._propose(Kind.ROLE_DELETE, request, context)
        return response

    @unary
    async def RoleGrantPermission(
        self, request: pb.AuthRoleGrantPermissionRequest, context: Context
    ) -> pb.AuthRoleGrantPermissionResponse:
        """Grant a role the permission to read or write a range of keys."""
        response: pb.AuthRoleGrantPermissionResponse = await self._propose(Kind.ROLE_GRANT_PERMISSION, request, context)
        return response

    @unary
    async def RoleRevokePermission(
        self, request: pb.AuthRoleRevokePermissionRequest, context: Context
    ) -> pb.AuthRoleRevokePermissionResponse:
        """Revoke a role's permission for exactly this range."""
        response: pb.AuthRoleRevokePermissionResponse = await self._propose(
            Kind.ROLE_REVOKE_PERMISSION, request, context
        )
        return response

    @unary
    async def RoleGet(self, request: pb.AuthRoleGetRequest, context: Context) -> pb.AuthRoleGetResponse:
        """Return a role's permissions. Users may always look up the roles that they hold."""
        await self._member.linearize()
        caller = identify(self._member, context)
        if not self._auth.has_role(caller.user, request.role):
            self._auth.check_admin(caller)
        return pb.AuthRoleGetResponse(header=self._member.header(), perm=self._auth.permissions(request.role))

    @unary
    async def RoleList(self, request: pb.AuthRoleListRequest, context: Context) -> pb.AuthRoleListResponse:
        """All role names, sorted."""
        await self._check_admin(context)
        return pb.AuthRoleListResponse(header=self._member.header(), roles=sorted(self._auth.roles))

    async def _check_admin(self, context: Context) -> None:
        await self._member.linearize()
        self._auth.check_admin(identify(self._member, context))


async def _hash_password(password: str) -> str:
    return (await asyncio.to_thread(hash_password, password)).decode()
