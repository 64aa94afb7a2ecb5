"""What the registry writes to the audit log."""

from tests.unit.gateway.registry.harness import Api, record


def test_changes_and_refusals_are_audited_and_known_schemas_are_not():
    api = Api(granted={("WRITE", "a"), ("DELETE", "a"), ("ALTER_CONFIGS", "a")})
    for subject in "aab":
        api.register(subject, record())
    api("PUT /config/a", compatibility="NONE")
    api("DELETE /subjects/a")
    api("DELETE /subjects/a?permanent=true")
    assert api.node.events == [
        ("POST /subjects/a/versions", "ok", {"id": 1, "version": 1}),
        ("POST /subjects/b/versions", "refused", None),
        ("PUT /config/a", "ok", {"compatibility": "NONE"}),
        ("DELETE /subjects/a", "ok", [1]),
        ("DELETE /subjects/a?permanent=true", "ok", [1]),
    ]
