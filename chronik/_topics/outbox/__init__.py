"""The transactional outbox: `send(using=…)` inserts a row, and a relay moves the committed rows to their topics (docs/adr/0128)."""

VARIABLE = "CHRONIK_OUTBOX_URL"
URL_HELP = f"postgresql://user:password@host/database or sqlite:///path; default: {VARIABLE}"
