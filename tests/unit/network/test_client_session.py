"""The client's side of a connection, on frames alone."""

from math import inf

import pytest

from chronik._kafka.client_session import ClientSession, LoginRefusedError
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from chronik._kafka.protocol._generated.sasl_authenticate import SaslAuthenticateResponse
from chronik._kafka.protocol._generated.sasl_handshake import SaslHandshakeResponse
from chronik._kafka.protocol.headers import decode_request_header
from chronik._kafka.security.logging_in import Login


def log_in(mechanism, *answers):
    session = ClientSession("test")
    for (request, response, version), answer in zip(session.log_in(Login("ann", "secret", mechanism)), answers, strict=True):
        session.decode(session.encode(request, version)[8:12] + answer.encode(version), response, version, 100)
    return session


@pytest.mark.parametrize(("version", "tags"), [(8, b""), (9, b"\0")])
def test_a_response_belongs_to_its_request_and_may_throttle(version, tags):
    session, request, answer = ClientSession("test"), MetadataRequest(), MetadataResponse(throttle_time_ms=2000)
    frame = session.encode(request, version)
    *header, position = decode_request_header(frame[4:])
    assert (int.from_bytes(frame[:4]), header, frame[4 + position :]) == (len(frame) - 4, [3, version, 1, "test"], request.encode(version))
    reply = frame[8:12] + tags + answer.encode(version)
    assert session.decode(reply, MetadataResponse, version, 100) == answer
    assert [session.throttled_s(now_s) for now_s in (100, 101.5, 103)] == [2, 0.5, 0]
    session.encode(request, version)
    with pytest.raises(ConnectionError, match="request 1, not 2"):
        session.decode(reply, MetadataResponse, version, 100)


def test_the_newest_common_version_is_chosen():
    session = ClientSession("test")
    assert session.version(MetadataRequest(), 0, 9) is None
    session.versions[3] = (4, 9)
    assert [session.version(MetadataRequest(), *wanted) for wanted in ((0, 99), (0, 5), (0, 3), (10, 12))] == [9, 5, None, None]


@pytest.mark.parametrize(("lifetime_ms", "renew_at_s"), [(0, inf), (10_000, 108), (500, 101)])
def test_the_time_of_the_renewal(lifetime_ms, renew_at_s):
    assert log_in("PLAIN", SaslHandshakeResponse(), SaslAuthenticateResponse(session_lifetime_ms=lifetime_ms)).renew_at_s == renew_at_s


def test_failed_logins_say_why():
    with pytest.raises(LoginRefusedError) as refused:
        log_in("PLAIN", SaslHandshakeResponse(error_code=33, mechanisms=["GSSAPI"]))
    assert refused.value.offered == ["GSSAPI"]
    challenge = SaslAuthenticateResponse(auth_bytes=b"{}")
    with pytest.raises(LoginRefusedError, match="expired"):
        log_in("OAUTHBEARER", SaslHandshakeResponse(), challenge, SaslAuthenticateResponse(error_code=58, error_message="expired"))
    with pytest.raises(ConnectionError, match="the login has failed"):
        log_in("SCRAM-SHA-512", SaslHandshakeResponse(), challenge)
