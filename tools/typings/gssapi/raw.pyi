from collections.abc import Iterable
from typing import NamedTuple

class OID: ...
class Name: ...
class Creds: ...
class SecurityContext: ...

class NameType:
    hostbased_service: OID

class MechType:
    kerberos: OID

class RequirementFlag(int):
    mutual_authentication: RequirementFlag

class AcquireCredResult(NamedTuple):
    creds: Creds
    mechs: set[OID]
    lifetime: int | None

class InitSecContextResult(NamedTuple):
    context: SecurityContext
    mech: OID
    flags: object
    token: bytes | None
    lifetime: int | None
    more_steps: bool

class AcceptSecContextResult(NamedTuple):
    context: SecurityContext
    initiator_name: Name | None
    mech: OID | None
    token: bytes | None
    flags: object
    lifetime: int | None
    delegated_creds: Creds | None
    more_steps: bool

class DisplayNameResult(NamedTuple):
    name: bytes
    name_type: OID | None

class WrapResult(NamedTuple):
    message: bytes
    encrypted: bool

class UnwrapResult(NamedTuple):
    message: bytes
    encrypted: bool
    qop: int

def import_name(name: bytes, name_type: OID | None = ...) -> Name: ...
def display_name(name: Name, name_type: bool = ...) -> DisplayNameResult: ...
def acquire_cred_from(
    dict_store: dict[bytes, bytes] | None = ...,
    name: Name | None = ...,
    lifetime: int | None = ...,
    mechs: Iterable[OID] | None = ...,
    usage: str = ...,
) -> AcquireCredResult: ...
def init_sec_context(
    name: Name,
    creds: Creds | None = ...,
    context: SecurityContext | None = ...,
    mech: OID | None = ...,
    flags: Iterable[RequirementFlag] | None = ...,
    lifetime: int | None = ...,
    channel_bindings: object = ...,
    input_token: bytes | None = ...,
) -> InitSecContextResult: ...
def accept_sec_context(
    input_token: bytes,
    acceptor_creds: Creds | None = ...,
    context: SecurityContext | None = ...,
    channel_bindings: object = ...,
) -> AcceptSecContextResult: ...
def get_mic(context: SecurityContext, message: bytes, qop: int | None = ...) -> bytes: ...
def verify_mic(context: SecurityContext, message: bytes, token: bytes) -> int: ...
def wrap(
    context: SecurityContext, message: bytes, confidential: bool = ..., qop: int | None = ...
) -> WrapResult: ...
def unwrap(context: SecurityContext, message: bytes) -> UnwrapResult: ...
