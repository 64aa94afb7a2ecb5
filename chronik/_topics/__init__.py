"""`chronik.Topic` and its handlers (docs/guides/python.md, docs/adr/0127). They run in the user's process, on the client library."""
