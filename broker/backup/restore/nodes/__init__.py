"""The protocol between the nodes that restore a cluster together (docs/adr/0103). `cli.restore` starts it."""
