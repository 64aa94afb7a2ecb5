"""The transactional outbox: `send(using=…)` inserts a row, and a relay moves the committed rows to their topics (docs/adr/0128)."""
