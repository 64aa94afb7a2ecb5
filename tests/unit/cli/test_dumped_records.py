"""What `debug wal-dump --records` shows of the metadata."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from broker.metadata.records import ConfigChanged, CredentialChanged, encode_records
from chronik._kafka.security.credentials import SHA_256, new_credential
from cli.records import content_of
from wal.entry import META_TOPIC_ID


def test_secrets_are_not_shown() -> None:
    credential = new_credential(SHA_256, "secret", b"salt")
    records = (
        CredentialChanged("ann", SHA_256, credential),
        CredentialChanged("ann", SHA_256),
        ConfigChanged(4, "1", "ssl.key.password", "secret"),
        ConfigChanged(4, "1", "of.a.plugin", "secret"),
        ConfigChanged(4, "1", "max.connections", "5"),
    )
    info: Any = SimpleNamespace(checksum="ok", payload=encode_records(records), kind="data", topic_id=META_TOPIC_ID.hex())
    rows = content_of(info)
    assert rows[0] == {"type": "CredentialChanged", "user": "ann", "mechanism": SHA_256, "credential": "[hidden]"}
    assert "credential" not in rows[1]
    assert [row["value"] for row in rows[2:]] == ["[hidden]", "[hidden]", "5"]
