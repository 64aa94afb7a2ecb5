"""The parts of `cli.restore` (docs/adr/0103)."""
