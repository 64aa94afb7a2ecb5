"""`chronik certificates`: makes the certificates of a cluster."""
