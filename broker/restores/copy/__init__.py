"""Writes one restored partition on its leader: the saved records, and then the later ones (docs/adr/0146)."""
