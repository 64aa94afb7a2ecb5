"""The addresses of a service. `key` names it: servers (the brokers), admin or registry. Everything raises ValueError."""

from __future__ import annotations

import re

from chronik._kafka.client.values.address import Address, read_addresses, split_list

LOCAL_CLUSTER = "127.0.0.1:9092,127.0.0.1:9102,127.0.0.1:9112"
"""The nodes of `chronik-server dev`; the first one alone is the default port of any broker."""
LOCAL_ADMIN = "127.0.0.1:8080,127.0.0.1:8090,127.0.0.1:8100"
LOCAL_REGISTRY = "127.0.0.1:8081,127.0.0.1:8091,127.0.0.1:8101"
PORTS = {"servers": 9092, "admin": 8080, "registry": 8081}
_URL_WITH_PATH = re.compile(r"(?P<origin>https?://[^/]+?)(?P<port>:\d+)?(?P<path>(?:/[\w.~%:+-]+)+)/?", re.ASCII | re.IGNORECASE)


def read_service(text: str, key: str) -> list[Address]:
    """In "::1:9092" the last number is the port."""
    items = [re.sub(r"^([0-9a-fA-F:.]*:[0-9a-fA-F:.]*:[0-9a-fA-F.]*(?:%\w+)?):([0-9]{4,5})$", r"[\1]:\2", item) for item in split_list(text)]
    found = read_addresses(",".join(items if key == "servers" else map(_without_path, items)), PORTS[key], "localhost")
    if key == "registry" and any(one.scheme not in ("", "http", "https") for one in found):
        raise ValueError("a schema registry speaks HTTP; write host:port, or https://host:port for TLS")
    if key == "admin" and any(one.scheme not in ("", "http", "https") for one in found):
        raise ValueError("the admin port speaks HTTP; write host:port, or https://host:port for TLS")
    return found


def read_http_service(text: str, key: str) -> list[Address]:
    """For the admin API or a registry. https://host stands for their usual port, and then for 443, where a proxy or a service would listen."""
    proxies = [f"{url[1]}:443" for item in split_list(text) if (url := re.fullmatch(r"(?i)(https://(?:[\w.-]+|\[.+\]))/?", item))]
    return read_service(text, key) + (read_service(",".join(proxies), key) if proxies else [])


def _without_path(item: str) -> str:
    """A URL with a path names a proxy, so its default port is that of its scheme."""
    url = _URL_WITH_PATH.fullmatch(item)
    if url is None:
        return item
    return url["origin"] + (url["port"] or (":443" if item.lower().startswith("https") else ":80"))


def shared_path(text: str) -> str:
    """The path that the URLs in `text` share, or ""."""
    paths = {url["path"] if (url := _URL_WITH_PATH.fullmatch(item)) else "" for item in split_list(text)}
    if len(paths) > 1:
        raise ValueError("the addresses have different paths; write the same path in each, or name only one")
    return "".join(paths)
