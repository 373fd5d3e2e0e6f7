"""The permission that each request of the store needs. Source: etcd's server/etcdserver/apply/auth.go."""

from types import SimpleNamespace

import pytest

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd.auth_pb2 import Permission
from knarr.raftstore.auth.commands import AuthCommands
from knarr.raftstore.auth.guard import Guard
from knarr.raftstore.auth.tokens import SimpleTokens
from knarr.raftstore.client import compare_version, op_delete, op_put, op_range
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, RoleExists, Unauthenticated, UserExists
from knarr.raftstore.identity import ANONYMOUS, CLUSTER, Identity
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.server.identity import identify
from knarr.raftstore.state_machine import StateMachine

ACCESS = {"reader": Permission.READ, "writer": Permission.WRITE, "both": Permission.READWRITE}
"""Each of these users has a role of the same name, for the keys from a to c."""
OWN_LEASE, FOREIGN_LEASE = 1, 2


@pytest.fixture
def tokens():
    return SimpleTokens(lambda: 0.0)


@pytest.fixture
def state(tmp_path, tokens):
    state = StateMachine(Backend(tmp_path, 64 << 20), tokens)
    for lease, key in ((OWN_LEASE, b"a"), (FOREIGN_LEASE, b"z")):
        state.apply(1, 1, Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=60))
        state.apply(1, 1, Kind.PUT, pb.PutRequest(key=key, lease=lease))
    for name in (*ACCESS, "root"):
        state.auth.add_user(name, b"", False)
        state.auth.add_role(name)
        state.auth.grant_role(name, name)
    for name, access in ACCESS.items():
        state.auth.grant_permission(name, Permission(permType=access, key=b"a", range_end=b"c"))
    state.auth.enable()
    yield state
    state.backend.close()


def allowed(state, kind, request):
    """The users other than root who may make a request."""
    guard = Guard(state.auth, state.lessor)
    for caller in (CLUSTER, Identity("root", state.auth.revision)):
        guard.check_command(caller, kind, request)
    users = []
    for caller in (ANONYMOUS, *(Identity(name, state.auth.revision) for name in ACCESS)):
        try:
            guard.check_command(caller, kind, request)
        except EtcdError:
            continue
        users.append(caller.user or "anonymous")
    return " ".join(users)


def nested(*operations):
    return pb.RequestOp(request_txn=pb.TxnRequest(success=operations))


def test_each_write_needs_the_permissions_for_all_keys_that_it_changes_or_reveals(state):
    cases = [
        (Kind.PUT, pb.PutRequest(key=b"b", lease=OWN_LEASE), "writer both"),
        (Kind.PUT, pb.PutRequest(key=b"b", prev_kv=True), "both"),
        (Kind.PUT, pb.PutRequest(key=b"b", lease=FOREIGN_LEASE), ""),
        (Kind.PUT, pb.PutRequest(key=b"c"), ""),
        (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", range_end=b"c"), "writer both"),
        (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", range_end=b"d"), ""),
        (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", prev_kv=True), "both"),
        (Kind.TXN, pb.TxnRequest(compare=[compare_version(b"a", "=", 1)]), "reader both"),
        (Kind.TXN, pb.TxnRequest(compare=[pb.Compare(key=b"a", range_end=b"d")]), ""),
        (Kind.TXN, pb.TxnRequest(success=[op_range(b"a")], failure=[op_put(b"a", b"")]), "both"),
        (Kind.TXN, pb.TxnRequest(success=[op_range(b"a", b"d")]), ""),
        (Kind.TXN, pb.TxnRequest(failure=[nested(op_delete(b"z"))]), ""),
        (Kind.LEASE_GRANT, pb.LeaseGrantRequest(), "reader writer both"),
        (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=OWN_LEASE), "writer both"),
        (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=FOREIGN_LEASE), ""),
    ]
    assert [allowed(state, kind, request) for kind, request, _ in cases] == [users for *_, users in cases]


def test_every_other_command_needs_root(state):
    others = set(Kind) - {Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_GRANT, Kind.LEASE_REVOKE, Kind.AUTHENTICATE}
    assert {allowed(state, kind, None) for kind in others} == {""}


def test_a_denied_command_changes_nothing(state):
    request = pb.DeleteRangeRequest(key=b"z")
    revision = state.store.revision
    outcome, events = state.apply(2, 1, Kind.DELETE_RANGE, request, Identity("both", state.auth.revision))
    assert isinstance(outcome, EtcdError) and not events and state.store.revision == revision


@pytest.mark.parametrize(
    ("kind", "request_"),
    [
        (Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="both", key=b"a", range_end=b"c")),
        (
            Kind.ROLE_GRANT_PERMISSION,
            pb.AuthRoleGrantPermissionRequest(name="both", perm={"key": b"a", "range_end": b"c"}),
        ),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="both", role="both")),
        (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="both")),
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="both")),
    ],
)
def test_a_permission_that_is_taken_away_is_gone_at_once(state, kind, request_):
    assert allowed(state, Kind.PUT, pb.PutRequest(key=b"a")) == "writer both"
    state.apply(2, 1, kind, request_, CLUSTER)
    assert allowed(state, Kind.PUT, pb.PutRequest(key=b"a")) == "writer"


def test_adding_a_user_or_a_role_does_not_replace_an_existing_one(state):
    with pytest.raises(UserExists):
        state.auth.add_user("root", b"another", False)
    with pytest.raises(RoleExists):
        state.auth.add_role("both")


def test_a_user_without_a_password_never_gets_one(state):
    state.auth.add_user("certified", b"first", no_password=True)
    assert not state.auth.user("certified").password
    for name in ("certified", "both"):
        state.auth.change_password(name, b"second")
    assert [state.auth.user(name).password for name in ("certified", "both")] == [b"", b"second"]


def test_a_new_role_does_not_inherit_the_users_of_a_deleted_one(state):
    state.auth.delete_role("both")
    state.auth.add_role("both")
    assert not state.auth.has_role("both", "both")


@pytest.mark.parametrize(
    ("kind", "request_", "valid"),
    [
        (Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="both"), ["reader"]),
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="both"), ["reader"]),
        (Kind.AUTH_DISABLE, pb.AuthDisableRequest(), []),
    ],
)
def test_tokens_end_with_their_password_their_user_or_authentication(state, tokens, kind, request_, valid):
    issued = {name: tokens.register(name, name, 1) for name in ("reader", "both")}
    AuthCommands(state.auth, tokens, lambda: 2).handlers()[kind](request_, None)
    assert [name for name, token in issued.items() if tokens.authenticate_token(token, 1)] == valid


def test_a_certificate_identifies_a_client_only_if_that_is_enabled_and_it_sends_no_token(state, tokens):
    def user_of(client_cert_auth, **metadata):
        member = SimpleNamespace(
            state_machine=state, tokens=tokens, config=SimpleNamespace(client_cert_auth=client_cert_auth)
        )
        call = SimpleNamespace(invocation_metadata=metadata.items, auth_context=lambda: {"x509_common_name": [b"root"]})
        return identify(member, call).user

    assert [user_of(True), user_of(False)] == ["root", ""]
    assert user_of(True, token=tokens.register("reader", "x", 1)) == "reader"
    with pytest.raises(Unauthenticated):
        user_of(True, token="guessed")
