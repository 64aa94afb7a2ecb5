"""The processes of `chronik run`: a parent that replaces worker processes, and a keeper beside each of these (docs/adr/0155).

The parent imports neither the application nor the client library, so it stays small, and no fault of theirs can reach it.
"""
