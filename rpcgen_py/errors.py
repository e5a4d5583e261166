"""All exceptions of clients, servers and codecs. docs/rpc/services.md has the common ones."""

import typing

from rpcgen_py.runtime.errors import (
    AlreadyRegisteredError as AlreadyRegisteredError,
    AuthError as AuthError,
    AuthStat as AuthStat,
    BadReplyError as BadReplyError,
    BadResultError as BadResultError,
    CallRejectedError as CallRejectedError,
    ConnectError as ConnectError,
    ConnectionClosedError as ConnectionClosedError,
    ConnectionLockTimeout as ConnectionLockTimeout,
    ConnectionLostError as ConnectionLostError,
    CredentialsError as CredentialsError,
    GarbageArgumentsError as GarbageArgumentsError,
    HostnameMismatchError as HostnameMismatchError,
    HttpReplyError as HttpReplyError,
    IncompleteDataError as IncompleteDataError,
    NotSentError as NotSentError,
    OnConnectError as OnConnectError,
    ProcedureUnavailableError as ProcedureUnavailableError,
    ProgramMismatchError as ProgramMismatchError,
    ProgramNotRegisteredError as ProgramNotRegisteredError,
    ProgramUnavailableError as ProgramUnavailableError,
    RegistrationRejectedError as RegistrationRejectedError,
    RemoteSystemError as RemoteSystemError,
    ReplyError as ReplyError,
    ReplyTimeout as ReplyTimeout,
    ReplyTooLargeError as ReplyTooLargeError,
    RpcError as RpcError,
    RpcMismatchError as RpcMismatchError,
    SendTimeout as SendTimeout,
    SourcePortUnavailableError as SourcePortUnavailableError,
    StatusError as StatusError,
    TlsError as TlsError,
    UnknownHostError as UnknownHostError,
    XdrError as XdrError,
)

if not typing.TYPE_CHECKING:  # a type checker can't evaluate this, and needs only the imports
    __all__ = [name for name in dir() if name[0].isupper()]
