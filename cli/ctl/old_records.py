"""Deletes the oldest records of a topic, for `chronik topic delete-records`."""

from __future__ import annotations

from chronik._jobs.client.losses import record_losses
from chronik._kafka.client.administration import partitions
from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets, offsets_from_time
from cli.ctl.command import Answer, CommandError, Exit, Session
from cli.ctl.consequences import confirm_losses
from cli.ctl.output import counted, table
from cli.ctl.times import local_now, parse_time

COLUMNS = {"partition": "PARTITION", "first_offset": "FIRST OFFSET", "end_offset": "END OFFSET", "deleted": "DELETED OFFSETS"}


def delete_old_records(session: Session, topic: str, numbers: list[int] | None, offset: int | None, time: str | None, yes: bool) -> Answer:
    """Without `offset` and `time`, all records. `numbers` None: in all partitions."""
    time_ms = None if time is None else parse_time(time, local_now())
    with session.kafka() as client:
        existing = sorted(one.partition_index for one in client.topic(topic).partitions)
        if missing := set(numbers or ()).difference(existing):
            raise CommandError(Exit.NOT_FOUND, f"topic {topic} has no partition {min(missing)}; it has {len(existing)}")
        places = [(topic, number) for number in sorted(set(numbers or existing))]
        firsts = list_offsets(client, dict.fromkeys(places, EARLIEST))
        ends = list_offsets(client, dict.fromkeys(places, LATEST))
        wanted = ends if offset is None else dict.fromkeys(places, offset)
        short = [place for place in places if ends[place] < wanted[place]]
        if short:
            text = f"{topic}-{short[0][1]} ends at offset {ends[short[0]]}; choose partitions with --partition, or delete all records with --all"
            raise CommandError(Exit.FAILED, text)
        if time_ms is not None:
            wanted = offsets_from_time(client, places, time_ms)
        starts = {place: max(wanted[place], firsts[place]) for place in places}
        total = sum(starts[place] - firsts[place] for place in places)
        stops = {place[1]: start for place, start in starts.items() if start > firsts[place]}
        question = f"Delete up to {counted(total, 'record')} of {topic}?"
        losses = confirm_losses(session, record_losses(client, topic, stops), question, yes, always_asks=bool(stops))
        if stops:
            partitions.delete_records(client, topic, stops)
    rows = [{"partition": one[1], "first_offset": starts[one], "end_offset": ends[one], "deleted": starts[one] - firsts[one]} for one in places]
    return Answer({"topic": topic, "partitions": rows, **losses}, table(rows, COLUMNS))
