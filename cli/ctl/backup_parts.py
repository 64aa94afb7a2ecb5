"""`chronik backup restore` with --group, --acls or --subject. Each shows its changes first, and then restores from the backup that it has shown."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from chronik._base.terminal import shown
from cli.ctl.command import Answer, CommandError, Exit, Session
from cli.ctl.consequences import confirm_consequences
from cli.ctl.output import counted, table
from cli.ctl.times import show_time

if TYPE_CHECKING:
    from gateway.registry.state import State

POSITIONS = {"topic": "TOPIC", "partition": "PARTITION", "now": "POSITION NOW", "restored": "RESTORED", "note": "NOTE"}
VERSIONS = {"subject": "SUBJECT", "version": "VERSION", "id": "ID", "change": "CHANGE"}
CHANGES = {"unchanged": "none", "restored": "comes back", "hidden": "its number is taken, so the id comes back as a soft-deleted version"}


class Asking(NamedTuple):
    """The flags that say whether a previewed change is made."""

    session: Session
    dry_run: bool
    yes: bool

    def only_shown(self, preview: Answer) -> Answer:
        lines = [*preview.text, "", *preview.data.get("warnings", ()), "dry run: nothing was changed"]
        return Answer({**preview.data, "dry_run": True}, lines, preview.code)

    def confirm(self, preview: Answer, question: str) -> None:
        """Raises CommandError unless the change is wanted. Standard output is for the result alone."""
        if self.session.output_format == "text" or not self.yes:
            print(shown("\n".join(preview.text) + "\n", sys.stderr), file=sys.stderr, flush=True)
        confirm_consequences(self.session, preview.data.get("warnings", ()), question, self.yes, always_asks=True)


def source_of(answer: Any) -> str:
    return f"backup {answer['backup_number']} of {show_time(answer['backup_time_ms'])}"


def restore_group(asking: Asking, group: str, at_ms: int, allow_stale: bool) -> Answer:
    """Exits with 1 if a saved position cannot be set."""
    admin, path = asking.session.admin(), "/admin/backups/restore-group"
    planned = admin.post(path, {"group": group, "at_ms": at_ms, "allow_stale": allow_stale, "dry_run": True})
    remarks = [*planned["remarks"], *([f"it has {counted(planned['members'], 'member')} now"] if planned["members"] else [])]
    heading = [f"group {group} gets its positions from {source_of(planned)}", *(f"- {remark}" for remark in remarks)]
    preview = Answer(planned, [*heading, "", *table(planned["positions"], POSITIONS)])
    if asking.dry_run:
        return asking.only_shown(preview)
    if planned["members"]:
        raise CommandError(Exit.FAILED, f"group {group} has members, which would overwrite the restored positions; stop them first")
    asking.confirm(preview, f"Set the positions of group {group}?")
    done = admin.post(path, {"group": group, "at_ms": planned["backup_time_ms"], "allow_stale": allow_stale})
    left_out = [one for one in done["positions"] if one["restored"] is None]
    lines = [f"restored {counted(len(done['positions']) - len(left_out), 'position')} of group {group}"]
    lines += [f"not restored: {one['topic']}-{one['partition']}: {one['note']}" for one in left_out]
    return Answer(done, lines, Exit.FAILED if left_out else Exit.OK)


def restore_acls(asking: Asking, at_ms: int) -> Answer:
    from cli.ctl.acl import acl_table

    admin, path = asking.session.admin(), "/admin/backups/restore-acls"
    planned = _with_acl_rows(admin.post(path, {"at_ms": at_ms, "dry_run": True}))
    lines = [f"all ACLs of {source_of(planned)} exist"]
    if planned["missing"]:
        lines = [f"these ACLs come back from {source_of(planned)}:", *acl_table(planned["missing"])]
    if planned["added_since"]:
        lines += ["", "these were added since, and stay:", *acl_table(planned["added_since"])]
    preview = Answer(planned, lines)
    if asking.dry_run:
        return asking.only_shown(preview)
    if not planned["missing"]:
        return preview
    asking.confirm(preview, f"Add {counted(len(planned['missing']), 'ACL')}?")
    done = _with_acl_rows(admin.post(path, {"at_ms": planned["backup_time_ms"]}))
    return Answer(done, [f"restored {counted(len(done['missing']), 'ACL')}"])


def _with_acl_rows(answer: Any) -> dict[str, Any]:
    """With the fields of `acl list` in the place of Kafka's numbers."""
    from chronik._kafka.client.administration.acls import row
    from chronik._kafka.security.acls import Acl

    rows = {key: [row(Acl(*fields)) for fields in answer[key]] for key in ("missing", "added_since")}
    return {**answer, **{key: sorted(some, key=lambda one: list(one.values())) for key, some in rows.items()}}


def restore_subject(asking: Asking, subject: str, at_ms: int, allow_stale: bool) -> Answer:
    """A node reads the backup, and the registry decides what is missing."""
    import msgspec

    from gateway.registry.restoring import saved_subject

    registry = asking.session.registry()
    subject = subject.removeprefix(":.:")  # the default context

    @cache
    def read(name: str, time_ms: int) -> Any:
        return asking.session.admin().post("/admin/backups/read-schemas", {"subject": name, "at_ms": time_ms})

    first = read(subject, at_ms)
    if first["stale"] and not allow_stale:
        raise CommandError(Exit.FAILED, f"{source_of(first)} lacks the newest schemas; choose another time, or accept this with --allow-stale")
    saved = saved_subject(subject, cache(lambda name: _state_of(first if name == subject else read(name, first["backup_time_ms"]))))
    if not saved.versions:
        raise CommandError(Exit.NOT_FOUND, f"{source_of(first)} has no subject {subject}; check its name, or choose another time")
    source = {"backup_number": first["backup_number"], "backup_time_ms": first["backup_time_ms"], "subject": subject}
    body = msgspec.to_builtins(saved)
    planned = registry.ask("POST", "subjects", subject, "restore", body=body, dryRun=True)
    rows = [{**one, "change": CHANGES[one["action"]]} for one in planned["versions"]]
    settings = [f"- its setting {name}={value} comes back" for name, value in (planned["config"] or {}).items()]
    preview = Answer(source | planned, [f"subject {subject} comes from {source_of(first)}", *settings, "", *table(rows, VERSIONS)])
    if asking.dry_run:
        return asking.only_shown(preview)
    asking.confirm(preview, f"Restore subject {subject}?")
    done = registry.ask("POST", "subjects", subject, "restore", body=body)
    changed = [one for one in done["versions"] if one["action"] != "unchanged"]
    return Answer(source | done, [f"restored {counted(len(changed), 'version')}"])


def _state_of(saved: Any) -> State:
    from gateway.registry.state import State

    state = State()
    for record in saved["records"]:
        with suppress(ValueError):  # the registry has skipped a malformed record, too
            state.apply(record["key"].encode(), record["value"] and record["value"].encode())
    return state
