"""Turns the error texts of obstore into a cause, with advice. Pure.

obstore has one exception type for most failures, and names the cause only in a dump of its Rust error. Tests provoke the faults that
loopback allows. A text that matches none is passed on. A cause names no duration and no request id, so the same fault always reads the same.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_TRANSIENT_STATUSES: Final = frozenset({408, 409, 429, 500, 502, 503, 504})
_TRANSIENT_CODES: Final = frozenset({"InternalError", "RequestTimeout", "ServiceUnavailable", "SlowDown", "TooManyRequests"})
_NO_BUCKET_CODES: Final = frozenset({"NoSuchBucket", "ContainerNotFound"})
_CERTIFICATE_ADVICE: Final = {
    "UnknownIssuer": "name the file of its authority in SSL_CERT_FILE",
    "CaUsedAsEndEntity": "give the store a certificate with CA:FALSE that an authority has signed, and name that authority in SSL_CERT_FILE",
    "NotValidForName": "use a host name that the certificate has",
    "Expired": "renew it, or correct the clock of this machine",
}
_MESSAGE_CHARACTERS_MAX: Final = 300


class Cause(NamedTuple):
    """`transient`: waiting can help. `no_bucket`: a 404 means the bucket, not the object. `too_short`: a range begins after the object's end."""

    reason: str
    transient: bool = False
    no_bucket: bool = False
    too_short: bool = False
    wants_checksum: bool = False


def cause_of(text: str) -> Cause:
    summary, _, dump = " ".join(text.split()).partition(" Debug source:")
    if re.search(r"/latest/api/token|/computeMetadata/|/metadata/identity/", summary):
        return Cause(
            "no keys are set, and the role of the machine is not available; if it has none, set keys (profiles are not read)", transient=True
        )
    if "BareRedirect" in dump:
        return Cause("the bucket is in another region; set remote.region to the bucket's")
    if status := re.search(r"status code: (\d{3})", summary):
        return _of_response(int(status[1]), summary)
    if refusal := re.search(r"failed for key (.*?): (.*) \(code: (\w+)\)", summary):
        return Cause(f"the store refuses {refusal[1]} with {refusal[3]}: {refusal[2]}", transient=refusal[3] in _TRANSIENT_CODES)
    if "Server returned error response" in summary:
        return _of_response(200, summary)
    if "HttpError" in dump:
        return _of_connection(summary, dump)
    return Cause(summary, too_short="StartTooLarge" in dump)


def _of_response(status: int, summary: str) -> Cause:
    code = _element(summary, "Code")
    message = _element(summary, "Message").partition(" RequestId:")[0][:_MESSAGE_CHARACTERS_MAX]
    reason = f"the store answers {status} {code}".rstrip() + (f": {message}" if message else "")
    if region := _element(summary, "Region"):
        return Cause(f'the bucket is in another region; set remote.region = "{region}"')
    if code in _NO_BUCKET_CODES:
        return Cause(f"the bucket does not exist ({code}); create it, or correct the URL", no_bucket=True)
    if status == 501 and "?delete" in summary:
        return Cause(f"{reason}; set AWS_DISABLE_BULK_DELETE=true")
    return Cause(
        reason,
        transient=status in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES,
        too_short=status == 416,
        wants_checksum=status == 400 and bool(re.search("checksum|content-md5", message, re.IGNORECASE)),
    )


def _of_connection(summary: str, dump: str) -> Cause:
    address = re.search(r"https?://([^/ ]+)", summary)
    store = address[1] if address else "the store"
    if certificate := re.search(r"InvalidCertificate\( (?:Other\( OtherError\( )?(\w+)", dump):
        fault = certificate[1].removesuffix("Context")
        advice = _CERTIFICATE_ADVICE.get(fault, "check it, and SSL_CERT_FILE")
        return Cause(f"the certificate of {store} is refused ({fault}); {advice}")
    if "InvalidContentType" in dump:
        return Cause(f"{store} does not speak TLS; check the port, or begin the endpoint with http://")
    if "BadScheme" in dump:
        return Cause(
            f"{store} is to be reached without TLS, which is not allowed; begin the endpoint with https://, or remove the variable *_ALLOW_HTTP"
        )
    if "dns error" in dump:
        return Cause(f"the name of {store} cannot be resolved", transient=True)
    if "TimedOut" in dump:
        return Cause(f"{store} has not answered in time", transient=True)
    system = re.search(r'message: "([^"]*)"', dump)
    return Cause(f"the connection to {store} has failed: {system[1] if system else 'it was closed early'}", transient=True)


def _element(xml: str, name: str) -> str:
    found = re.search(f"<{name}>(.*?)</{name}>", xml)
    return found[1] if found else ""
