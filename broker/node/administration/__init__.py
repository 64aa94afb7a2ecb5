"""Changes and diagnostics that operators request, and the moves that a cluster starts by itself."""
