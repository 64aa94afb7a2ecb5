"""The registry of served APIs."""

from __future__ import annotations

import pytest

from broker.node.apis import SERVED_APIS
from broker.serving.api import Api


@pytest.mark.parametrize("key", SERVED_APIS)
def test_a_declaration_fits_its_file_and_its_codec(key) -> None:
    api = SERVED_APIS[key]
    assert api.key == api.response.api_key == key
    assert api.request.min_version <= api.versions[0] <= api.versions[1] <= api.request.max_version
    assert list(api.splits) == sorted(api.splits, key=lambda split: -split.since)
    for split in api.splits:
        assert split.asked[0] in api.request.__slots__ and split.answered[0] in api.response.__slots__


def test_an_api_cannot_be_declared_without_rights() -> None:
    api = SERVED_APIS[16]
    with pytest.raises(TypeError, match="rights"):
        Api(api.request, api.response, versions=api.versions, handler=api.handler)
