"""Decides everything about a restore before anything changes. A dry run and a real run take the same plan. Pure."""
