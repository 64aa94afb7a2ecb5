"""Reads the addresses of brokers, admin ports and schema registries. All functions raise SettingError."""

from __future__ import annotations

from chronik._kafka.client.settings.errors import SettingError, reading
from chronik._kafka.client.settings.url import is_url, read_url
from chronik._values.address import Address, read_http_service, read_service, shared_path


def addresses_of(text: str, key: str) -> list[Address]:
    """`key`: servers, admin or registry."""
    with reading(f"{{{key}}}"):
        return read_url(text).addresses if key == "servers" and is_url(text) else read_service(text, key)


def http_addresses(text: str, key: str) -> list[Address]:
    with reading(f"{{{key}}}"):
        return read_http_service(text, key)


def path_of(text: str) -> str:
    try:
        return shared_path(text)
    except ValueError as error:
        raise SettingError("{why}", why=error) from None
