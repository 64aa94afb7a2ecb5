"""Makes obstore's client for a cloud's store. obstore reads the cloud's variables by itself; a value of [remote] beats each of them.

obstore does not survive a fork, so it is imported when a client is made.
"""

from __future__ import annotations

import os
from datetime import timedelta
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from broker.config import RemoteConfig

_BACKOFF: Final = {"init_backoff": timedelta(milliseconds=300), "max_backoff": timedelta(seconds=1)}
_RETRIES: Final = {"max_retries": 4, "retry_timeout": timedelta(seconds=30), "backoff": _BACKOFF}
"""They span 1.2 to 3 s, because some stores allow one change a second to a name."""
_ENDPOINT_VARIABLES: Final = {
    "s3": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}


def make_client(config: RemoteConfig, checksums: bool = False) -> Any:
    """Makes no request. `checksums`: writes to S3 carry one, as Object Lock demands."""
    from obstore.store import S3Store, from_url

    url = urlsplit(config.url.rstrip("/"))
    options: dict[str, Any] = {"retry_config": _RETRIES}
    decided_by_variable = not config.endpoint and any(name in os.environ for name in ("AWS_ALLOW_HTTP", "AZURE_ALLOW_HTTP"))
    if _is_plain(config) and not decided_by_variable:
        options["client_options"] = {"allow_http": True}
    if url.scheme != "s3":
        return from_url(url.geturl(), **options)
    if _has_foreign_token(config):
        keys = {"access_key_id": config.access_key, "secret_access_key": config.secret_key, "token": None, "expires_at": None}
        options["credential_provider"] = keys.copy
    prefix = unquote(url.path).strip("/") or None
    return S3Store(url.netloc, prefix=prefix, **options, **s3_options(config, checksums))  # from_url drops aws_endpoint_url_s3


def s3_options(config: RemoteConfig, checksums: bool = False) -> dict[str, Any]:
    """Over TLS the bodies are not signed, because their SHA-256 can take more CPU time than all the rest of an upload."""
    given = {
        "aws_endpoint_url_s3": config.endpoint,  # the strongest of the three names
        "region": config.region,
        "access_key_id": config.access_key,
        "secret_access_key": config.secret_key,
    }
    if config.access_key:
        given["skip_signature"] = "false"
    if not _is_plain(config) and "AWS_UNSIGNED_PAYLOAD" not in os.environ:
        given["unsigned_payload"] = "true"
    if checksums and "AWS_CHECKSUM_ALGORITHM" not in os.environ:
        given["checksum_algorithm"] = "SHA256"
    return {name: value for name, value in given.items() if value}


def _is_plain(config: RemoteConfig) -> bool:
    """Whether the operator has named an endpoint without TLS."""
    variables = _ENDPOINT_VARIABLES.get(urlsplit(config.url).scheme, ())
    endpoints = [config.endpoint, *(os.environ.get(name) for name in variables)]
    return next(filter(None, endpoints), "").startswith("http://")


def _has_foreign_token(config: RemoteConfig) -> bool:
    """Whether obstore would send the session token of another key with the configured one. Amazon's temporary keys begin with ASIA."""
    if not config.access_key or not any(name in os.environ for name in ("AWS_SESSION_TOKEN", "AWS_TOKEN")):
        return False
    if "AWS_ACCESS_KEY_ID" in os.environ:
        return os.environ["AWS_ACCESS_KEY_ID"] != config.access_key
    return not config.access_key.startswith("ASIA")
